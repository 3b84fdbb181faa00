"""Metadata of ledgers: which bookies have which entries, and where a ledger ends."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from typing import Annotated, Final

from magnetar.errors import (
    AlreadyExists,
    BadVersion,
    ConnectionLoss,
    InvalidArgument,
    InvalidFrame,
    LedgerNotFound,
    NotEmpty,
    NotFound,
)
from magnetar.ids import NO_ENTRY_ID, BookieId, EntryId, LedgerId
from magnetar.runtime.clock import yield_to_loop
from metadata import paths
from metadata.batching import in_batches
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.declarations import Key, Pairs, Sparse, UnknownFields
from metadata.polled_nodes import PolledFolders
from metadata.records import (
    FORMAT_VERSION,
    RecordCodec,
    decode_field,
    encode_record,
)
from metadata.store import Cancel, MetadataStore, child_names, parent_of

MAX_ALLOCATION_ATTEMPTS: Final = 1000
LONG_STRIPES_VERSION: Final = 2
"""The format of a record with `stripe_entries`.

An older release must refuse it, because it would look for the entries on the wrong bookies.
"""
STATE_PROPERTIES: Final = (("use", "state"),)
"""The properties of a state ledger, which stores a topic's acknowledgements and other state.

Bookies reserve disk space for state ledgers, so that consumers can acknowledge even when disks are
nearly full.
"""
RESTORED_PROPERTIES: Final = (("use", "restored"),)
"""The properties of a ledger that `magnetar restore` has written. Its record has its true end."""
ADOPTED_PROPERTIES: Final = (("use", "adopted"),)
"""The properties of a ledger that an operator has reattached to a topic ("adopted"), after a
metadata restore lost the ledger's record.
"""


class LedgerState(Enum):
    """The state of a ledger. A ledger moves through the states in the order of their definition,
    never back.
    """

    OPEN = "open"
    IN_RECOVERY = "in_recovery"
    CLOSED = "closed"


@dataclass(frozen=True, slots=True)
class Fragment:
    """A range of a ledger's entries that is striped over one ensemble of bookies.

    The range starts at `first_entry` and ends where the next fragment starts.
    """

    first_entry: Annotated[EntryId, Key("first")]
    ensemble: tuple[BookieId, ...]
    under_replicated: Sparse[bool] = False


@dataclass(frozen=True, slots=True)
class LedgerMetadata:
    """A ledger's record.

    `last_entry` and `length_bytes` are valid only when the ledger is CLOSED. The `wanted_*` fields
    hold the ensemble and quorum sizes that the policy asked for. The actual sizes are smaller if
    too few bookies were available.
    """

    ledger_id: Annotated[LedgerId, Key("id")]
    ensemble_size: int
    write_quorum: int
    ack_quorum: int
    state: LedgerState
    fragments: tuple[Fragment, ...]
    last_entry: EntryId = NO_ENTRY_ID
    length_bytes: int = 0
    wanted_ensemble_size: int = 0
    wanted_write_quorum: int = 0
    created_ms: int = 0
    properties: Pairs[str] = ()
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)
    close_requested: Sparse[bool] = False
    """Whether re-replication has asked the writer to close this ledger and continue in a new ledger
    (R18).
    """
    creator_session: Annotated[Sparse[str], Key("session")] = ""
    """The hexadecimal id of the metadata session that created the ledger.

    Only that session may add the ledger to a topic (R21). The id is empty in records of release
    0.1.0.
    """
    stripe_entries: Sparse[int] = 1
    """The number of consecutive entries that share a write set (R3). It never changes."""

    @property
    def is_striped(self) -> bool:
        """Whether each bookie stores only some of the entries."""
        return self.ensemble_size > self.write_quorum

    @property
    def bookies(self) -> frozenset[BookieId]:
        """The bookies of all fragments."""
        return frozenset(bookie for fragment in self.fragments for bookie in fragment.ensemble)

    @property
    def is_under_replicated(self) -> bool:
        """Whether copies are missing even while all its bookies run."""
        return self.write_quorum < self.wanted_write_quorum or any(
            fragment.under_replicated for fragment in self.fragments
        )

    @property
    def is_state(self) -> bool:
        """Whether this ledger stores a topic's acknowledgements and other state, rather than
        messages.
        """
        return STATE_PROPERTIES[0] in self.properties

    def fragment_for(self, entry_id: EntryId) -> Fragment:
        """Return the fragment that holds an entry (R3).

        Raises InvalidArgument for a negative id.
        """
        if entry_id < 0:
            raise InvalidArgument(f"invalid entry id {entry_id}: it must not be negative")
        for fragment in reversed(self.fragments):
            if fragment.first_entry <= entry_id:
                return fragment
        raise InvalidArgument(f"ledger {self.ledger_id} has no fragment for entry {entry_id}")

    def validate(self) -> None:
        """Raise InvalidArgument unless the record satisfies the protocol's invariants (R1, I14).

        The sizes must satisfy ack quorum <= write quorum <= ensemble size. Fragments must ascend
        from entry 0, and none may start after the ledger's end. Each ensemble must be complete and
        free of duplicates.
        """
        if not self.ensemble_size >= self.write_quorum >= self.ack_quorum >= 1:
            raise self._invalid("needs ensemble >= write quorum >= ack quorum >= 1")
        if self.stripe_entries < 1:
            raise self._invalid(f"has stripes of {self.stripe_entries} entries")
        if not self.fragments or self.fragments[0].first_entry != 0:
            raise self._invalid("needs a first fragment that starts at entry 0")
        for before, after in zip(self.fragments, self.fragments[1:], strict=False):
            if after.first_entry <= before.first_entry:
                raise self._invalid("has fragments out of order")
        for fragment in self.fragments:
            members = fragment.ensemble
            if len(members) != self.ensemble_size or len(frozenset(members)) != len(members):
                raise self._invalid(f"has a malformed ensemble {members}")
        if self.state is LedgerState.CLOSED:
            if self.last_entry < NO_ENTRY_ID or self.length_bytes < 0:
                raise self._invalid(
                    f"has an invalid last entry ({self.last_entry}) or length ({self.length_bytes}"
                    " bytes)"
                )
            if self.fragments[-1].first_entry > max(self.last_entry + 1, 0):
                raise self._invalid("has a fragment that starts after the ledger's last entry")
        elif self.last_entry != NO_ENTRY_ID:
            raise self._invalid("is not closed, but has a last entry")

    def _invalid(self, problem: str) -> InvalidArgument:
        return InvalidArgument(f"ledger {self.ledger_id} {problem}")


_LEDGER: Final = RecordCodec("ledger", LedgerMetadata, LONG_STRIPES_VERSION)


def encode_ledger(metadata: LedgerMetadata) -> bytes:
    """Validate and encode a ledger's record. Raises InvalidArgument if it is invalid."""
    metadata.validate()
    version = LONG_STRIPES_VERSION if metadata.stripe_entries > 1 else FORMAT_VERSION
    return _LEDGER.encode(metadata, version)


def decode_ledger(value: bytes) -> LedgerMetadata:
    """Decode a ledger's record.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    metadata = _LEDGER.decode(value)
    try:
        metadata.validate()
    except InvalidArgument as error:
        raise InvalidFrame(f"invalid ledger record: {error}") from error
    return metadata


class LedgerRepository:
    """Stores the records of ledgers under compare-and-set.

    Writes are retried after a lost response to find out their outcome. Any call may still raise
    ConnectionLoss or SessionExpired. With `folders`, the lists of ids come from that cache.
    """

    def __init__(self, store: MetadataStore, folders: PolledFolders | None = None) -> None:
        self.store = store
        self._children = partial(child_names, store) if folders is None else folders.children
        self._allocating = asyncio.Lock()
        self._callers: dict[object, LedgerId | None] = {}

    async def allocate(self) -> LedgerId:
        """Return a new ledger id, higher than all ids allocated before this call (R1).

        Concurrent calls are batched into one update of the id counter, so that their
        compare-and-set writes do not conflict.
        """
        self._callers[me := object()] = None
        try:
            async with self._allocating:
                while (mine := self._callers[me]) is None:
                    waiting = [
                        waiter for waiter, allocated in self._callers.items() if allocated is None
                    ]
                    for number, waiter in enumerate(waiting, await self._reserve(len(waiting))):
                        if waiter in self._callers:
                            self._callers[waiter] = LedgerId(number)
                return mine
        finally:
            del self._callers[me]

    async def _reserve(self, count: int) -> LedgerId:
        """Reserve `count` consecutive ledger ids, and return the first.

        If the store's response is lost, the ids of that attempt stay unused and a new range is
        reserved.
        """
        for _ in range(MAX_ALLOCATION_ATTEMPTS):
            try:
                record = await self.store.get(paths.NEXT_LEDGER)
            except NotFound:
                await self._begin_allocation()
                continue
            taken = _decode_next(record.value)
            try:
                await self.store.put(paths.NEXT_LEDGER, _encode_next(taken + count), record.version)
            except BadVersion, ConnectionLoss:
                continue
            return LedgerId(taken)
        raise ConnectionLoss("no ledger id could be allocated; the metadata service is overloaded")

    async def next_id(self) -> LedgerId:
        """Return the next free ledger id.

        All existing ledgers have lower ids, unless the metadata was restored from a backup.
        """
        try:
            return LedgerId(_decode_next((await self.store.get(paths.NEXT_LEDGER)).value))
        except NotFound:
            return LedgerId(0)

    async def skip_to(self, ledger_id: LedgerId) -> None:
        """Advance the id counter so that no id below `ledger_id` is allocated from now on."""
        for _ in range(MAX_ALLOCATION_ATTEMPTS):
            try:
                record = await self.store.get(paths.NEXT_LEDGER)
                if _decode_next(record.value) >= ledger_id:
                    return
                await self.store.put(paths.NEXT_LEDGER, _encode_next(ledger_id), record.version)
            except NotFound:
                await self._begin_allocation()
            except BadVersion, ConnectionLoss:
                continue
        raise ConnectionLoss(
            "cannot advance the next ledger id; the metadata service is overloaded"
        )

    async def _begin_allocation(self) -> None:
        try:
            await self.store.create(paths.NEXT_LEDGER, _encode_next(0))
        except AlreadyExists, ConnectionLoss:
            return

    async def create(self, metadata: LedgerMetadata) -> int:
        """Store a new ledger's record, and return its version. Raises AlreadyExists."""
        path, value = paths.ledger(metadata.ledger_id), encode_ledger(metadata)
        return await create_settled(self.store, path, value)

    async def get(self, ledger_id: LedgerId) -> tuple[LedgerMetadata, int]:
        """Return a ledger's record and version.

        Raises LedgerNotFound only if the ledger certainly does not exist.
        """
        try:
            record = await self.store.get(paths.ledger(ledger_id))
        except NotFound:
            raise LedgerNotFound(f"there is no ledger {ledger_id}") from None
        return decode_ledger(record.value), record.version

    async def update(self, metadata: LedgerMetadata, version: int) -> int:
        """Replace the record if `version` is current, and return the new version.

        Raises BadVersion otherwise, and LedgerNotFound if the ledger was deleted.
        """
        path = paths.ledger(metadata.ledger_id)
        try:
            return await put_settled(self.store, path, encode_ledger(metadata), version)
        except NotFound:
            raise LedgerNotFound(f"ledger {metadata.ledger_id} was deleted") from None

    async def delete(self, ledger_id: LedgerId) -> None:
        """Delete a ledger's record, if it exists. Bookies then free the ledger's space."""
        try:
            await delete_settled(self.store, paths.ledger(ledger_id))
        except NotFound:
            return

    async def exists(self, ledger_id: LedgerId) -> bool:
        """Return whether a ledger exists. The answer never comes from a stale metadata replica
        (R19).

        Raises ConnectionLoss or SessionExpired.
        """
        try:
            await self.store.get(paths.ledger(ledger_id))
        except NotFound:
            return False
        return True

    async def list(self, *, prune: bool = False) -> AsyncIterator[LedgerId]:
        """Yield all ledger ids in ascending order. The result is not a consistent snapshot.

        With `prune`, delete the empty folders, except the newest. Ids follow the clock, so every
        start of a broker begins a new folder.
        """
        highs = [f"{paths.LEDGERS}/{name}" for name in await self._children(paths.LEDGERS)]
        buckets = [
            f"{high}/{name}"
            async for high, names in in_batches(self._children, highs)
            for name in names
        ]
        unused = dict.fromkeys([*buckets[:-1], *highs[:-1]])
        async for bucket, lows in in_batches(self._children, buckets):
            if lows:
                unused.pop(bucket, None)
                unused.pop(parent_of(bucket), None)
            high, middle = bucket.split("/")[-2:]
            for low in lows:
                yield paths.ledger_id_of(high, middle, low)
            await yield_to_loop()
        for folder in unused if prune else ():
            await self._delete_if_empty(folder)

    async def _delete_if_empty(self, folder: str) -> None:
        with suppress(NotFound, NotEmpty):
            await self.store.delete(folder)

    async def read_all(self) -> AsyncIterator[LedgerMetadata]:
        """Yield the records of all ledgers. Ledgers that are deleted during the scan are
        skipped.
        """
        ledger_ids = [ledger_id async for ledger_id in self.list()]
        async for _, metadata in in_batches(self._find, ledger_ids):
            if metadata is not None:
                yield metadata

    async def _find(self, ledger_id: LedgerId) -> LedgerMetadata | None:
        with suppress(LedgerNotFound):
            return (await self.get(ledger_id))[0]
        return None

    async def list_bucket(self, ledger_id: LedgerId) -> frozenset[LedgerId]:
        """Return the ids of the existing ledgers in the same block of 4096 ids as `ledger_id`.

        The result may be stale. Call `exists` before treating an unlisted ledger as deleted (R19).
        """
        names = await self._children(paths.ledger_bucket(ledger_id))
        base = ledger_id >> 12 << 12
        return frozenset(LedgerId(base | int(name, 16)) for name in names)

    def watch(self, ledger_id: LedgerId, version: int, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after the record changes from `version`, and after a reconnect."""
        return self.store.watch(paths.ledger(ledger_id), callback, lambda: version)


def _encode_next(ledger_id: int) -> bytes:
    return encode_record({"next": ledger_id})


def _decode_next(value: bytes) -> int:
    return decode_field("ledger counter", value, "next", int)
