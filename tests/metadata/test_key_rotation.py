"""Replacing the cluster key."""

from random import Random

import pytest

from magnetar.errors import OperationTimeout
from magnetar.ids import BrokerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata import key_rotation, paths
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.cluster import ClusterKeys, ClusterRecord, initialize_cluster, read_cluster
from metadata.embedded.store import EmbeddedStore
from metadata.key_rotation import following_keys, rotate_key
from tests.support.waiting import eventually

FIRST, SECOND = b"1" * 32, b"2" * 32


async def test_processes_accept_each_other_throughout_and_one_that_lags_stops_the_rotation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(key_rotation, "IN_FLIGHT_S", 0)
    monkeypatch.setattr(key_rotation, "POLL_S", 0.001)
    embedded, clock = EmbeddedStore.open(None), SystemClock()
    store = embedded.open_session()
    old = await initialize_cluster(store, random_bytes=Random(1).randbytes, clock=clock)
    for name in "ab":
        await BrokerRepository(store).register(
            BrokerRegistration(BrokerId(name), name, Address("127.0.0.1", 1))
        )
    agreed = []

    class Watched(ClusterKeys):
        def update(self, record: ClusterRecord) -> None:
            super().update(record)
            agreed.append(a.current in b.accepted and b.current in a.accepted)

    a, b = Watched(old.cluster_key), Watched(old.cluster_key)

    async with following_keys(store, a, "broker a", clock):
        with pytest.raises(OperationTimeout, match="broker b did not confirm"):
            await rotate_key(store, FIRST, clock, 0.05)
        assert (await read_cluster(store)).cluster_key == old.cluster_key
        async with following_keys(store, b, "broker b", clock):
            await rotate_key(store, SECOND, clock, 60)
            await eventually(lambda: a.accepted == b.accepted == (SECOND,))

    assert all(agreed)
    assert await store.children(paths.KEY_CONFIRMATIONS) == []
    await store.close()
    await embedded.close()
