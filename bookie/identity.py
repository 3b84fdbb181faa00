"""Checks whose disk this is: a cookie in the data folder must match the one in the metadata (R17).

A bookie that started with another disk under its old name would deny entries that it once
acknowledged. So it refuses to start if a cookie is missing or different.

    on disk   in metadata
    none      none          a new bookie, provided its folder holds no log
    C         none          no log yet: C was written first and the start was cut short, go on;
                            with a log: go on only if the metadata are older than this disk
    C         C             go on
    C'        C             C with a damaged byte: write C again, and go on
    none      C             the disk was lost or replaced: refuse, or accept the loss (limbo)
    C         D             another bookie's disk, or another cluster's: refuse always
"""

from __future__ import annotations

import json
import logging
import random
from dataclasses import asdict, dataclass
from operator import ne
from typing import Final

from magnetar.errors import AlreadyExists, InvalidFrame, NotFound, StorageError
from magnetar.ids import BookieId
from magnetar.runtime.disk import Disk
from metadata.bookies import BookieRepository

COOKIE_NAME: Final = "cookie.json"
_FORMAT: Final = 1
_MAX_DAMAGED_BYTES: Final = 2
"""The random instances of two disks are this similar with a probability of about 1e-15."""

_log = logging.getLogger(__name__)


class WrongIdentity(StorageError):
    """The data folder does not belong to this bookie; the text says what to do."""


@dataclass(frozen=True, slots=True)
class Cookie:
    """`instance` is a random id of the disk."""

    bookie_id: str
    cluster_id: str
    instance: str

    def encode(self) -> bytes:
        """As stored in both places."""
        return json.dumps({"v": _FORMAT, **asdict(self)}, sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes) -> Cookie:
        """Raises InvalidFrame."""
        try:
            fields = json.loads(data)
            if fields["v"] != _FORMAT:
                raise InvalidFrame(f"cookie format {fields['v']} is not known to this version")
            return cls(*(str(fields[name]) for name in ("bookie_id", "cluster_id", "instance")))
        except (ValueError, KeyError, TypeError) as error:
            raise InvalidFrame(f"not a cookie: {data[:80]!r}") from error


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
    """Check the cookies, or make them. Raises WrongIdentity.

    `newer_than_metadata`: they were set back, and may have forgotten a bookie that joined since.

    A cookie is answered when a lost disk was accepted: it is to be put by `adopt` once the
    limbo is durable, so that a crash before that is refused like the loss itself.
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
        await _register_new(disk, bookies, bookie_id, cluster_id, random_, local, has_log)
        return None
    if local is not None:
        raise WrongIdentity(
            f"bookie {bookie_id} is registered with another disk (instance {known.instance}, here"
            f" {local.instance}); give this one another bookie id, or restore the right disk"
        )
    if not accept_loss:
        raise WrongIdentity(
            f"the data of bookie {bookie_id} are missing: there is no log/{COOKIE_NAME}."
            " Bring the right disk back; or, if it is lost for good, start once with"
            " --accept-loss, which keeps the bookie from denying entries it once held"
        )
    fresh = _new_cookie(bookie_id, cluster_id, random_)
    await bookies.update_cookie(bookie_id, fresh.encode(), version)
    return fresh


async def repair_cookie(disk: Disk, bookies: BookieRepository, bookie_id: BookieId) -> None:
    """Write the cookie again if the disk has a damaged copy of this bookie's."""
    try:
        local = disk.read(COOKIE_NAME)
        known, _ = await bookies.get_cookie(bookie_id)
    except (FileNotFoundError, NotFound):
        return
    if len(local) == len(known) and 0 < sum(map(ne, local, known)) <= _MAX_DAMAGED_BYTES:
        _log.error("%s is damaged, and is restored from the metadata", COOKIE_NAME)
        await disk.replace(COOKIE_NAME, known)


async def adopt(disk: Disk, cookie: Cookie) -> None:
    """Record durably that this disk belongs to the bookie."""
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
            f"this data folder holds a log, but the metadata knows no bookie {bookie_id}: it was"
            " taken out of service, or the metadata are another cluster's. If they are a backup"
            " older than this bookie, start the other bookies first"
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
    """The bookie that the cookie names; empty on a new disk. Raises WrongIdentity."""
    cookie = _read_local(disk)
    return cookie.bookie_id if cookie else ""


def _read_local(disk: Disk) -> Cookie | None:
    try:
        return Cookie.decode(disk.read(COOKIE_NAME))
    except FileNotFoundError:
        return None
    except InvalidFrame as error:
        raise WrongIdentity(
            f"log/{COOKIE_NAME} cannot be read: {error}. If it is damaged and this is the right"
            " disk, delete the file and start once with --accept-loss"
        ) from error


def _new_cookie(bookie_id: BookieId, cluster_id: str, random_: random.Random) -> Cookie:
    return Cookie(bookie_id, cluster_id, f"{random_.getrandbits(64):016x}")
