"""The console and doctor beside a broker whose reports do not arrive."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from broker.protocols.rpc.administration.inspection_calls import RemoteInspection
from magnetar.errors import ConnectionFailed
from tests.broker.protocols.http.console.world import World, in_process, namespace_of


@pytest.fixture
async def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    async def lose_call(*_: object, **__: object) -> None:
        raise ConnectionFailed("lost")

    for name in ("usage", "symptoms", "history"):
        monkeypatch.setattr(RemoteInspection, name, lose_call)
    async with in_process(tmp_path) as made:
        yield made


async def test_the_broker_is_reported_as_unresponsive(world: World) -> None:
    async with world.visitor("root") as root:
        await root.until("sent no report", "topics")
        servers = await root.get("servers")
        overview = await root.get("")

    assert "b2 not responding" in servers.text
    assert "broker b2 does not respond" in overview.text


@pytest.mark.extended
@pytest.mark.parametrize("policy", ["message_ttl_ms", "retention_minutes"])
async def test_a_question_gives_no_bound_from_incomplete_figures(world: World, policy: str) -> None:
    topic = await world.topic(partitions=4)
    async with world.visitor("root") as root:
        await root.until("sent no report", "topics")
        form = await root.get("policies", namespace=namespace_of(topic))
        question = await root.submit(form, "set-policies", **{policy: "1h"})

    assert "An unknown number of" in question.text
    assert "Up to" not in question.text
