"""The error of an administration call that no broker could serve."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest

from magnetar.admin.any_broker import AnyBroker
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.links.stream import LinkLost
from magnetar.wire import admin_pb2 as pb


@pytest.mark.parametrize("addresses", [["up", "down"], ["down", "up"]])
async def test_a_broker_that_is_down_does_not_hide_the_cause(
    addresses: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def give_up(failure: MagnetarError) -> None:
        raise failure

    errors = {"up": ConnectionFailed("too few bookies"), "down": LinkLost("connection refused")}
    try_broker = AsyncMock(side_effect=lambda address, *_: errors[address])
    monkeypatch.setattr(AnyBroker, "_try_broker", try_broker)
    connections = Mock(addresses=addresses, attempts_for=lambda: Mock(failed=give_up))

    with pytest.raises(ConnectionFailed, match="too few bookies"):
        await AnyBroker(connections).call("DeleteCluster", pb.ClusterRequest())
