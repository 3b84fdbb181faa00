"""Compares the objects in the store with the topics. The sweep, `fsck` and adoption share this."""

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import chain

from ledger.offload.generations import Generations
from ledger.offload.missing import MissingObject
from ledger.offload.store import MAX_MISSING, OffloadStore, Upload
from magnetar.ids import LedgerId
from metadata.offloads import ObjectStoreRepository
from metadata.store import MetadataStore
from metadata.topics import NO_LEDGER_ID, LedgerInfo, all_topics
from metadata.unclaimed_ledgers import Claim, UnclaimedLedgers


@dataclass(slots=True)
class Survey:
    """The cluster's objects, by what needs them."""

    generations: Generations
    unneeded: list[Upload] = field(default_factory=list)
    """The objects that no topic names, or can name later. Some may be another cluster's (O6)."""
    unclaimed: dict[LedgerId, list[Upload]] = field(default_factory=dict)
    """The objects of ledgers that restored metadata lacks, and that await a decision (O8)."""
    adopting: list[LedgerId] = field(default_factory=list)
    """The ledgers whose adoption has begun, and that no topic lists yet."""
    maybe_moved: list[tuple[str, LedgerInfo]] = field(default_factory=list)
    """The ledgers that a topic places on bookies, but that have an object of another generation."""
    missing: list[MissingObject] = field(default_factory=list)
    """Up to `MAX_MISSING` objects that topics name and the listing lacks. Some may be newer."""
    objects: Counter[str] = field(default_factory=Counter)
    """The number of objects in each generation."""
    size_bytes: Counter[str] = field(default_factory=Counter)
    """Their size."""


async def survey(
    store: OffloadStore,
    metadata: MetadataStore,
    wanted: Callable[[Upload], bool] | None = None,
) -> Survey:
    """Classify all or the wanted objects. Raises ObjectStoreError, MetadataError or InvalidFrame.

    The order keeps a concurrent upload or adoption safe: the objects are listed first, then the
    claims are read, and then the topics. All uploads of a ledger that has no verified object yet
    are needed, because one of them may be about to be recorded.
    """
    has_marker = await store.check_marker()
    uploads = await _uploads_by_ledger(store, wanted)
    if uploads and has_marker:
        await ObjectStoreRepository(metadata).sync()
    found = Survey(generations := await Generations.read(metadata))
    seeks_missing = has_marker and wanted is None
    if not (uploads or seeks_missing):
        return found
    markers = uploads.pop(NO_LEDGER_ID, [])
    for upload in chain.from_iterable(uploads.values()):
        found.objects[upload.generation] += 1
        found.size_bytes[upload.generation] += upload.size_bytes
    claims = await UnclaimedLedgers(metadata).claims()
    async for topic in all_topics(metadata):
        for info in () if topic.deleting else topic.ledgers:
            of_ledger = uploads.pop(info.ledger_id, [])
            _classify_listed(found, topic.name, info, of_ledger)
            if seeks_missing and info.offload and len(found.missing) < MAX_MISSING:
                sizes = {upload.name: upload.size_bytes for upload in of_ledger}
                if sizes.get(info.offload.name) != info.offload.size_bytes:
                    key = (await store.object(info.ledger_id, info.offload.name)).key
                    found.missing.append(MissingObject(topic.name, key, info.on_bookies))
    for ledger_id, of_ledger in uploads.items():
        _classify_unlisted(found, ledger_id, of_ledger, claims.get(ledger_id))
    if not found.unclaimed:  # or a newer backup may name one, as a copy may name an older one
        found.unneeded += [one for one in markers if one.generation == generations.own]
    return found


async def _uploads_by_ledger(
    store: OffloadStore, wanted: Callable[[Upload], bool] | None
) -> dict[LedgerId, list[Upload]]:
    uploads: defaultdict[LedgerId, list[Upload]] = defaultdict(list)
    async for upload in store.list():
        if wanted is None or wanted(upload):
            uploads[upload.ledger_id].append(upload)
    return uploads


def _classify_listed(found: Survey, topic: str, info: LedgerInfo, of_ledger: list[Upload]) -> None:
    """Add the objects of a ledger that a topic lists to the survey."""
    own = found.generations.own
    found.unneeded += _superseded(info, of_ledger, own)
    if info.on_bookies and any(upload.generation != own for upload in of_ledger):
        found.maybe_moved.append((topic, info))


def _classify_unlisted(
    found: Survey, ledger_id: LedgerId, of_ledger: list[Upload], claim: Claim | None
) -> None:
    """Add the objects of a ledger that no topic lists to the survey."""
    finished = [upload for upload in of_ledger if upload.is_finished]
    if claim is None and any(map(found.generations.may_be_unclaimed, finished)):
        claim = Claim.OPEN
    if claim is Claim.ADOPTING:
        found.adopting.append(ledger_id)
    elif claim is Claim.OPEN and finished:
        found.unclaimed[ledger_id] = finished
    else:
        found.unneeded += of_ledger


def _superseded(info: LedgerInfo, uploads: Sequence[Upload], own: str) -> list[Upload]:
    """Return the uploads that the ledger's recorded object makes needless.

    Restored metadata may name an object that another has replaced since.
    """
    if info.offload is None or all(one.name != info.offload.name for one in uploads):
        return []
    others = (one for one in uploads if one.name != info.offload.name)
    return [one for one in others if one.generation == own or not info.on_bookies]
