"""Only a topic's true owner answers and confirms, and only what is durable (X3, X4)."""

import asyncio
from functools import partial

import pytest

from broker.api.transactions import Status
from broker.features.transactions.feature import TransactionFeature
from broker.settings import TransactionLimits
from ledger.writer_handle import LedgerWriterHandle
from magnetar.errors import MagnetarError
from tests.broker.features.transactions.conftest import Transaction, read_all
from tests.broker.world import TOPIC, settle
from tests.support.idle_time import time_passes_only_when_idle
from tests.support.waiting import eventually


@pytest.fixture(autouse=True)
async def virtual_time():
    """A periodic write would tell a former owner that it was replaced."""
    with time_passes_only_when_idle():
        yield


@pytest.fixture
async def nodes(made, monkeypatch):
    """Two brokers that learn of a new owner only by a write, and that rarely ask coordinators."""
    monkeypatch.setattr(LedgerWriterHandle, "_record_may_have_changed", lambda _self: None)
    limits = TransactionLimits(resolve_interval_s=600)
    return [await made.broker(name, transactions=limits) for name in ("b1", "b2")]


async def former_and_next(nodes, name: str):
    """Move a topic. Return the former owner's topic, which does not know it, and the next owner."""
    former, following = nodes if nodes[0].broker.registry.get(name) else nodes[::-1]
    topic = former.broker.registry.get(name)
    await topic.write_checkpoint()
    former.broker.parts.takeovers.stop()
    await following.take(name)
    assert not topic.closing
    return topic, following


async def test_a_former_coordinator_does_not_call_an_unknown_transaction_aborted(nodes):
    name = (await Transaction.begin(nodes[0])).coordinator
    former, following = await former_and_next(nodes, name)
    coordinator = (await following.topic(name)).features.open(TransactionFeature).open_coordinator()
    number = (await coordinator.begin("", 600_000)).transaction_id

    with pytest.raises(MagnetarError):
        await former.features.open(TransactionFeature).open_coordinator().status_of(number)


async def test_a_former_owner_confirms_no_outcome_of_an_unknown_transaction(nodes):
    await nodes[0].topic()
    await Transaction.begin(nodes[0])
    former, _ = await former_and_next(nodes, TOPIC)

    with pytest.raises(MagnetarError):
        await former.features.open(TransactionFeature).open_participant().end(1, Status.COMMITTED)


@pytest.mark.parametrize("where", ["coordinator", "participant"])
async def test_a_commit_has_no_effect_until_it_is_durable(nodes, monkeypatch, where):
    await nodes[0].topic()
    transaction = await Transaction.begin(nodes[0])
    await transaction.send(b"a")
    name = TOPIC if where == "participant" else transaction.coordinator
    [topic] = filter(None, (one.broker.registry.get(name) for one in nodes))
    held = []

    def hold(original, *arguments):
        held.append(partial(original, *arguments))

    with monkeypatch.context() as patch:
        state = topic.log.managed.state
        patch.setattr(state, "append", partial(hold, state.append))
        commit = asyncio.create_task(transaction.commit())
        await eventually(lambda: bool(held) or commit.done())
        await settle()
        assert (await read_all(nodes[0]), commit.done()) == ([], False)
    for write in held:
        write()
    await commit

    assert await read_all(nodes[0]) == [b"a"]
