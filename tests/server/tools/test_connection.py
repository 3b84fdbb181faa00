"""A tool's connections to the cluster."""

from random import Random

from magnetar.runtime.clock import SystemClock
from metadata import key_rotation, paths
from metadata.cluster import ClusterKeys, initialize_cluster
from metadata.embedded.store import EmbeddedStore
from metadata.store import child_names
from server.tools.connection import connected_to
from tests.support.waiting import eventually


async def test_a_running_tool_takes_the_new_cluster_key(monkeypatch):
    monkeypatch.setattr(key_rotation, "IN_FLIGHT_S", 0)
    embedded, clock = EmbeddedStore.open(None), SystemClock()
    store = embedded.open_session()
    await initialize_cluster(store, random_bytes=Random(1).randbytes, clock=clock)
    keys = ClusterKeys()
    monkeypatch.setattr("server.tools.connection.ClusterKeys", lambda: keys)

    async with connected_to(store):
        await key_rotation.rotate_key(store, b"1" * 32, clock, 60)
        await eventually(lambda: keys.accepted == (b"1" * 32,))

    assert not await child_names(store, paths.KEY_CONFIRMATIONS)
    await store.close()
    await embedded.close()
