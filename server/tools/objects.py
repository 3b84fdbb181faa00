"""Checks the objects of offloaded ledgers for `fsck`, while the cluster keeps changing."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from itertools import batched
from typing import Final

from ledger.offload.layout import ObjectDamaged
from ledger.offload.reader import check_matches
from ledger.offload.store import OffloadStore, Upload
from ledger.offload.survey import survey
from magnetar.errors import InvalidArgument, NotFound
from metadata.offloads import ObjectStoreRepository
from metadata.store import MetadataStore
from metadata.topics import LedgerInfo, TopicRepository
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError

NO_STORE: Final = "give this command the brokers' --object-store"
_AT_ONCE: Final = 8


class ObjectCheck:
    """Reads each object's index, or with `deep` all of it."""

    def __init__(self, store: OffloadStore, metadata: MetadataStore, *, deep: bool) -> None:
        self._store = store
        self._metadata = metadata
        self._deep = deep
        self.intact = 0
        self.removed = 0
        """The number of ledgers that lost or changed their object during the check."""

    async def problems(
        self, offloaded: Sequence[tuple[str, LedgerInfo]]
    ) -> AsyncIterator[tuple[str, LedgerInfo, str]]:
        """Yield the topic, the ledger and the problem of each bad object.

        Raises ObjectStoreError if the store is down, which says nothing about an object.
        """
        for some in batched(offloaded, _AT_ONCE, strict=False):
            checks = (self._confirmed_problem(*one) for one in some)
            results = await asyncio.gather(*checks, return_exceptions=True)
            for (topic, info), result in zip(some, results, strict=True):
                if isinstance(result, BaseException):
                    raise result
                if result:
                    yield topic, info, result

    async def _confirmed_problem(self, topic: str, info: LedgerInfo) -> str:
        """The record is read last, because an object is deleted only after it has changed (O3)."""
        problem = await self._problem(info)
        if problem:  # it counts only if a second read shows it too
            problem = await self._problem(info)
        if not problem:
            self.intact += 1
            return ""
        if await self._store.check_marker():
            await ObjectStoreRepository(self._metadata).sync()
        try:
            record, _ = await TopicRepository(self._metadata).get(topic)
            now = None if record.deleting else record.ledger(info.ledger_id)
        except NotFound, InvalidArgument:  # deleted, and maybe created again with partitions
            now = None
        if not (now and now.offload and info.offload and now.offload.name == info.offload.name):
            self.removed += 1
            return ""
        return f"{problem}; {'the bookies have' if now.on_bookies else 'no bookie has'} the ledger"

    async def _problem(self, info: LedgerInfo) -> str:
        assert info.offload is not None
        source = await self._store.object(info.ledger_id, info.offload.name)
        try:
            if self._deep:
                index = await source.verify(info.offload.size_bytes, self._store.throttle.spend)
            else:
                index = await source.read_index(info.offload.size_bytes)
            check_matches(index, info)
        except ObjectNotFound:
            return f"its object {source.key} is missing"
        except ObjectDamaged as error:
            return str(error)
        except ObjectStoreError as error:
            await self._store.check_marker()
            return f"cannot read its object: {error}"
        return ""

    async def others(self) -> list[str]:
        """Return a note for each kind of object that no topic needs."""
        found = await survey(self._store, self._metadata)
        owned = found.generations.owned
        kinds = {
            "objects that no topic needs, and that a broker will delete": [
                one for one in found.unneeded if one.generation in owned
            ],
            "objects of a copy or from before a restore (see `magnetar doctor`)": [
                one for one in found.unneeded if one.generation not in owned
            ],
            "objects of unclaimed ledgers (see `magnetar admin ledgers unclaimed`)": [
                one for uploads in found.unclaimed.values() for one in uploads
            ],
        }
        return [
            f"{kind}: {len(uploads):,}, with {_size_bytes(uploads):,} bytes"
            for kind, uploads in kinds.items()
            if uploads
        ]


def _size_bytes(uploads: Iterable[Upload]) -> int:
    return sum(one.size_bytes for one in uploads)
