"""Checks that the data folder belongs to this bookie, by comparing cookies (R17).

A bookie that started with the wrong disk would report acknowledged entries as missing. So it
compares the cookie on its disk with the one in the metadata. Below, C and D are different cookies,
and C' is C with a damaged byte.

    on disk   in metadata
    none      none          a new bookie, provided that its folder contains no log
    C         none          without a log, the first start was interrupted: continue;
                            with a log, continue only if the metadata is from an old backup
    C         C             continue
    C'        C             write C again and continue
    none      C             the disk was lost: refuse to start, unless --accept-loss is given
    unreadable              refuse to start, and change nothing
    C         D             the disk of another bookie or cluster: always refuse to start
"""

import json
import logging
import random
from dataclasses import asdict, dataclass
from operator import ne
from typing import Final

from magnetar.errors import AlreadyExists, InvalidFrame, NotFound, StorageError
from magnetar.ids import BookieId
from magnetar.runtime.disk import Disk
from magnetar.runtime.small_files import unreadable
from metadata.bookies import BookieRepository

COOKIE_NAME: Final = "cookie.json"
_FORMAT: Final = 1
_MAX_DAMAGED_BYTES: Final = 2
"""The largest number of differing bytes that counts as damage to a cookie.

The cookies of two different disks are this similar with a probability of about 1e-15.
"""

_log = logging.getLogger(__name__)


class WrongIdentity(StorageError):
    """The data folder does not belong to this bookie. The message says what to do."""


@dataclass(frozen=True, slots=True)
class Cookie:
    """The identity of a bookie's disk. `instance` is a random id of the disk."""

    bookie_id: str
    cluster_id: str
    instance: str

    def encode(self) -> bytes:
        """Return the bytes that are stored on disk and in the metadata."""
        return json.dumps({"v": _FORMAT, **asdict(self)}, sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes) -> Cookie:
        """Parse a stored cookie. Raises InvalidFrame."""
        try:
            fields = json.loads(data)
            if fields["v"] != _FORMAT:
                raise InvalidFrame(f"unsupported cookie format version {fields['v']}")
            return cls(*(str(fields[name]) for name in ("bookie_id", "cluster_id", "instance")))
        except (ValueError, KeyError, TypeError) as error:
            raise InvalidFrame(f"invalid cookie: {data[:80]!r}") from error


async def establish_identity(
    disk: Disk,
    bookies: BookieRepository,
    bookie_id: BookieId,
    cluster_id: str,
    random_: random.Random,
    *,
    accept_loss: bool = False,
    newer_than_metadata: bool = False,
) -> Cookie | None:
    """Check that the cookie on disk matches the metadata, or create a cookie for a new bookie.

    Set `newer_than_metadata` if the metadata was restored from a backup, and so may not know this
    bookie. Raises WrongIdentity.

    The result is None, unless the disk was lost and `accept_loss` is true. Then it is a cookie for
    the empty disk. The caller must record the data loss durably before it writes that cookie with
    `adopt`. Otherwise a crash could leave an empty disk that looks complete.
    """
    await repair_cookie(disk, bookies, bookie_id)
    local = _read_local(disk)
    try:
        value, version = await bookies.get_cookie(bookie_id)
        known: Cookie | None = Cookie.decode(value)
    except NotFound:
        known, version = None, -1
    has_log = bool(disk.names("log-"))
    if local is not None and (local.bookie_id, local.cluster_id) != (bookie_id, cluster_id):
        raise WrongIdentity(
            f"this data folder belongs to bookie {local.bookie_id} of cluster {local.cluster_id},"
            f" not to bookie {bookie_id} of cluster {cluster_id}; check the data folder and the id"
        )
    if local is not None and known == local:
        return None
    if known is None:
        has_log = has_log and not (newer_than_metadata and local is not None)
        await _register_new(
            disk=disk,
            bookies=bookies,
            bookie_id=bookie_id,
            cluster_id=cluster_id,
            random_=random_,
            local=local,
            has_log=has_log,
        )
        return None
    if local is not None:
        raise WrongIdentity(
            f"bookie {bookie_id} is registered with another disk: expected disk id"
            f" {known.instance}, found {local.instance}; use another bookie id, or restore the"
            " right disk"
        )
    if not accept_loss:
        raise WrongIdentity(
            f"the data of bookie {bookie_id} is missing: there is no log/{COOKIE_NAME}; restore the"
            " right disk. If the disk is permanently lost, start once with --accept-loss"
        )
    fresh = _new_cookie(bookie_id, cluster_id, random_)
    await bookies.update_cookie(bookie_id, fresh.encode(), version)
    return fresh


async def repair_cookie(disk: Disk, bookies: BookieRepository, bookie_id: BookieId) -> None:
    """Restore the cookie on disk from the metadata if a few of its bytes are damaged."""
    try:
        local = disk.read(COOKIE_NAME)
    except OSError:  # `_read_local` tells a missing file from an unreadable one
        return
    try:
        known, _ = await bookies.get_cookie(bookie_id)
    except NotFound:
        return
    if (
        len(local) == len(known)
        and 0 < sum(map(ne, local, known, strict=False)) <= _MAX_DAMAGED_BYTES
    ):
        _log.error("%s is damaged; restoring it from the metadata", COOKIE_NAME)
        await disk.replace(COOKIE_NAME, known)


async def rewrite_if_unreadable(disk: Disk, cookie: bytes) -> None:
    """Replace an unreadable cookie by the one with which the running bookie has started."""
    try:
        disk.read(COOKIE_NAME)
    except FileNotFoundError:  # the disk may have been exchanged
        return
    except OSError as error:
        _log.error("%s is unreadable and will be rewritten: %s", COOKIE_NAME, error)
        await disk.replace(COOKIE_NAME, cookie)


async def adopt(disk: Disk, cookie: Cookie) -> None:
    """Write the cookie to the disk, which marks the disk as belonging to this bookie."""
    await disk.replace(COOKIE_NAME, cookie.encode())


async def _register_new(
    disk: Disk,
    bookies: BookieRepository,
    bookie_id: BookieId,
    cluster_id: str,
    random_: random.Random,
    local: Cookie | None,
    has_log: bool,
) -> None:
    if has_log:
        raise WrongIdentity(
            f"bookie {bookie_id} is not in the metadata, but its data folder contains a log. Either"
            " the bookie was decommissioned, or --metadata names another cluster. If you restored"
            " the metadata from an older backup, start the other bookies first"
        )
    cookie = local
    if cookie is None:
        cookie = _new_cookie(bookie_id, cluster_id, random_)
        await adopt(disk, cookie)
    try:
        await bookies.create_cookie(bookie_id, cookie.encode())
    except AlreadyExists as error:
        raise WrongIdentity(
            f"another process has just registered bookie {bookie_id}; give each bookie its own id"
        ) from error


def name_on_disk(disk: Disk) -> str:
    """Return the bookie id in the disk's cookie, or "" for a new disk. Raises WrongIdentity."""
    cookie = _read_local(disk)
    return cookie.bookie_id if cookie else ""


def _read_local(disk: Disk) -> Cookie | None:
    try:
        return Cookie.decode(disk.read(COOKIE_NAME))
    except FileNotFoundError:
        return None
    except OSError as error:
        last_resort = "delete it, and start once with --accept-loss"
        raise unreadable(f"log/{COOKIE_NAME}", error, last_resort) from error
    except InvalidFrame as error:
        raise WrongIdentity(
            f"cannot read the bookie's identity file log/{COOKIE_NAME}: {error}. If this is the"
            " right disk, delete the damaged file and start once with --accept-loss"
        ) from error


def _new_cookie(bookie_id: BookieId, cluster_id: str, random_: random.Random) -> Cookie:
    return Cookie(bookie_id, cluster_id, f"{random_.getrandbits(64):016x}")
