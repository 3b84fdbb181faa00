"""Compare-and-set writes that find out whether they were applied when the response is lost.

A write that fails with ConnectionLoss may still have been applied, so it is retried with the same
expected version. If the retry conflicts, the node is read. The first attempt was applied if the
node has our value at the version that our write would have created.

Each function tries several times, and raises ConnectionLoss if the outcome stays unknown.
"""

import asyncio
from typing import Final

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from metadata.store import Guard, MetadataStore

MAX_ATTEMPTS: Final = 6
RETRY_DELAY_S: Final = 0.05


async def put_settled(
    store: MetadataStore, path: str, value: bytes, version: int, guard: Guard | None = None
) -> int:
    """Call `store.put`, retrying after lost responses, and return the new version.

    The call also succeeds if an attempt was applied but its response was lost.
    """
    lost = False
    for attempt in range(MAX_ATTEMPTS):
        try:
            return await store.put(path, value, version, guard)
        except ConnectionLoss:
            lost = True
            await asyncio.sleep(RETRY_DELAY_S * attempt)
        except BadVersion:
            if not lost or not await _holds(store, path, value, version + 1):
                raise
            return version + 1
    raise ConnectionLoss(
        f"the write to {path} was not confirmed; read that node to see whether the write was"
        " applied"
    )


async def create_settled(store: MetadataStore, path: str, value: bytes) -> int:
    """Create a permanent node, retrying after lost responses, and return its version."""
    lost = False
    for attempt in range(MAX_ATTEMPTS):
        try:
            return await store.create(path, value)
        except ConnectionLoss:
            lost = True
            await asyncio.sleep(RETRY_DELAY_S * attempt)
        except NotFound:
            continue  # an empty folder was deleted while ZooKeeper created the next below it
        except AlreadyExists:
            if not lost or not await _holds(store, path, value, 0):
                raise
            return 0
    raise ConnectionLoss(
        f"the creation of {path} was not confirmed; check whether that node exists"
    )


async def delete_settled(
    store: MetadataStore, path: str, version: int | None = None, guard: Guard | None = None
) -> None:
    """Delete a node, retrying after lost responses.

    If the node is absent after a lost response, that counts as success.
    """
    lost = False
    for attempt in range(MAX_ATTEMPTS):
        try:
            return await store.delete(path, version, guard)
        except ConnectionLoss:
            lost = True
            await asyncio.sleep(RETRY_DELAY_S * attempt)
        except BadVersion, NotFound:
            # An applied deletion has given the guard another version.
            if not lost or not await _is_gone(store, path):
                raise
            return
    raise ConnectionLoss(
        f"the deletion of {path} was not confirmed; check whether that node still exists"
    )


async def _is_gone(store: MetadataStore, path: str) -> bool:
    for attempt in range(MAX_ATTEMPTS):
        try:
            await store.get(path)
        except ConnectionLoss:
            await asyncio.sleep(RETRY_DELAY_S * attempt)
        except NotFound:
            return True
        else:
            return False
    raise ConnectionLoss(f"cannot read {path} to check whether an unconfirmed deletion was applied")


async def _holds(store: MetadataStore, path: str, value: bytes, version: int) -> bool:
    """Return whether the node has exactly this value and version."""
    for attempt in range(MAX_ATTEMPTS):
        try:
            record = await store.get(path)
        except ConnectionLoss:
            await asyncio.sleep(RETRY_DELAY_S * attempt)
        except NotFound:
            return False
        else:
            return record.version == version and record.value == value
    raise ConnectionLoss(f"cannot read {path} to check whether an unconfirmed write was applied")
