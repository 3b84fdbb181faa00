"""The bookies of a host share a rack, so that copies go to other hosts without any option."""

import pytest

from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.cluster import initialize_cluster
from metadata.embedded.store import EmbeddedStore
from server.storage_parts import Bookie, _running_bookie
from serverlib.runtime.tcp import TcpNetwork


@pytest.mark.parametrize(("given", "rack"), [("", "host-7"), ("/eu/a", "/eu/a")])
async def test_a_bookies_rack_is_its_host_unless_it_is_given(tmp_path, monkeypatch, given, rack):
    monkeypatch.setattr("socket.gethostname", lambda: "host-7")
    store = EmbeddedStore.open(None)
    session = store.open_session()
    await initialize_cluster(session, random_bytes=bytes, clock=SystemClock())
    settings = Bookie("", 0, tmp_path, Address("127.0.0.1", 0), None, rack=given)

    async with _running_bookie(settings, session, TcpNetwork(), SystemClock()) as node:
        assert node.settings.rack == rack

    await store.close()
