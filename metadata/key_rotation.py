"""Replaces the cluster key while the cluster runs, in three stages::

    uses old, also accepts new  ->  uses new, also accepts old  ->  new only

Every registered process must confirm a stage before the next stage begins. A process never confirms
if its release lacks key rotation. The rotation then stops at the first stage, where the old key
still works.
"""

import asyncio
import hashlib
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Final

from magnetar.errors import AlreadyExists, MagnetarError, NotFound, OperationTimeout
from magnetar.runtime.clock import Clock
from metadata import paths
from metadata.bookies import BookieRepository
from metadata.brokers import BrokerRepository
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.cluster import (
    ClusterKeys,
    ClusterRecord,
    decode_cluster,
    encode_cluster,
    read_cluster,
)
from metadata.store import MetadataStore, child_names

POLL_S: Final = 0.2
IN_FLIGHT_S: Final = 2.0
"""The time for which the old key is still accepted after the last process stops using it."""

_log = logging.getLogger(__name__)


@asynccontextmanager
async def following_keys(
    store: MetadataStore, keys: ClusterKeys, process: str, clock: Clock
) -> AsyncIterator[None]:
    """Keep `keys` up to date while the `async with` block runs, and confirm each stage of a key
    rotation.

    `process` names the confirming process, in the form `bookie ID` or `broker ID`. A tool has
    no name, because a rotation does not wait for it.
    """
    cluster_id = (await read_cluster(store)).cluster_id
    stale = asyncio.Event()

    async def follow() -> None:
        while True:
            stale.clear()
            try:
                record = await read_cluster(store)
                if record.cluster_id == cluster_id:  # otherwise the metadata was replaced
                    keys.update(record)
                    await _confirm(store, record, process)
            except MagnetarError as error:
                _log.debug("cannot read the cluster key, trying again: %s", error)
                await clock.sleep(POLL_S)
            else:
                await stale.wait()

    cancel = store.watch(paths.CLUSTER, stale.set)
    task = asyncio.create_task(follow(), name="cluster keys")
    try:
        yield
    finally:
        cancel()
        task.cancel()
        await asyncio.wait([task])


async def rotate_key(store: MetadataStore, new_key: bytes, clock: Clock, timeout_s: float) -> None:
    """Rotate to `new_key`, after finishing any interrupted rotation.

    Raises OperationTimeout if a process does not confirm a stage within `timeout_s`.
    """
    await read_cluster(store)
    begun = False
    while True:
        stored = await store.get(paths.CLUSTER)
        record = decode_cluster(stored.value)
        if record.next_key:
            await _await_confirmations(store, record, clock, timeout_s)
            record = replace(
                record, cluster_key=record.next_key, next_key=b"", previous_key=record.cluster_key
            )
        elif record.previous_key:
            await _await_confirmations(store, record, clock, timeout_s)
            await clock.sleep(IN_FLIGHT_S)
            record = replace(record, previous_key=b"")
        elif begun:
            break
        else:
            record, begun = replace(record, next_key=new_key), True
        await put_settled(store, paths.CLUSTER, encode_cluster(record), stored.version)
    for name in await child_names(store, paths.KEY_CONFIRMATIONS):
        with suppress(NotFound):
            await delete_settled(store, f"{paths.KEY_CONFIRMATIONS}/{name}")


async def _confirm(store: MetadataStore, record: ClusterRecord, process: str) -> None:
    if process and (record.next_key or record.previous_key):
        path = f"{paths.KEY_CONFIRMATIONS}/{_confirmation(record, process)}"
        with suppress(AlreadyExists):
            await create_settled(store, path, b"")


async def _await_confirmations(
    store: MetadataStore, record: ClusterRecord, clock: Clock, timeout_s: float
) -> None:
    deadline_s = clock.monotonic_s() + timeout_s
    while True:
        processes = [f"bookie {one.bookie_id}" for one in await BookieRepository(store).list()]
        processes += [f"broker {one.broker_id}" for one in await BrokerRepository(store).list()]
        confirmed = await child_names(store, paths.KEY_CONFIRMATIONS)
        missing = [one for one in processes if _confirmation(record, one) not in confirmed]
        if not missing:
            return
        if clock.monotonic_s() >= deadline_s:
            raise OperationTimeout(
                f"key rotation timed out: {', '.join(missing)} did not confirm the new key within"
                f" {timeout_s:g} s. The old key still works; upgrade or stop these processes, and"
                " run the command again"
            )
        await clock.sleep(POLL_S)


def _confirmation(record: ClusterRecord, process: str) -> str:
    stage = hashlib.sha256(record.cluster_key + record.next_key + record.previous_key)
    return f"{stage.hexdigest()[:16]}-{paths.encode_name(process)}"
