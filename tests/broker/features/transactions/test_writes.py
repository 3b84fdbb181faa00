"""How many syncs a transaction waits for, and which writes may overlap (X1, X3)."""

import asyncio
from functools import partial

import pytest

from broker.api.requests import SYSTEM, MessagePosition
from broker.api.transactions import NO_PRODUCER, Status
from broker.features.transactions.coordinator import TransactionCoordinator
from broker.features.transactions.feature import TransactionFeature
from broker.features.transactions.participant import Participant
from broker.settings import TransactionLimits
from magnetar.errors import ConnectionFailed
from tests.broker.features.transactions.conftest import (
    OTHER,
    Transaction,
    publish,
    read_all,
    reload,
)
from tests.broker.world import TOPIC, Subscriber, settle
from tests.support.idle_time import time_passes_only_when_idle
from tests.support.waiting import eventually


@pytest.fixture
async def node(made, monkeypatch):
    monkeypatch.setattr("broker.features.transactions.coordinator.FINISHED_DELAY_S", 600)
    with time_passes_only_when_idle():
        yield await made.broker(transactions=TransactionLimits(resolve_interval_s=600))


@pytest.fixture
async def home(node):
    """The topic of the coordinator, after one transaction."""
    transaction = await Transaction.begin(node, TOPIC, OTHER)
    await transaction.commit()
    return await node.topic(transaction.coordinator)


class HeldWrites:
    """Keeps back the writes to the state ledgers of some topics."""

    def __init__(self, patch, *topics) -> None:
        self.held = []
        for topic in topics:
            state = topic.log.managed.state
            patch.setattr(state, "append", partial(self._hold, state.append))

    def _hold(self, append, *arguments) -> None:
        self.held.append(partial(append, *arguments))

    async def syncs_of(self, work):
        """Return the result of `work`, and how often it had to wait for all writes so far."""
        task = asyncio.ensure_future(work)
        for syncs in range(10):
            await eventually(lambda: task.done() or bool(self.held))
            await settle()
            if not self.held:
                return await task, syncs
            writes, self.held = self.held, []
            for write in writes:
                write()
        raise AssertionError("it keeps writing")


async def test_beginning_with_participants_takes_one_sync_and_a_commit_two(node, home, monkeypatch):
    requests = node.broker.transactions
    with monkeypatch.context() as patch:
        writes = HeldWrites(patch, home, await node.topic(), await node.topic(OTHER))
        begin = requests.begin_and_add(SYSTEM, TOPIC, 600_000, [TOPIC])
        (handle, added), syncs = await writes.syncs_of(begin)
        assert (added, syncs) == (True, 1)
        assert await writes.syncs_of(requests.add(SYSTEM, handle, [OTHER])) == (None, 1)
        assert await writes.syncs_of(requests.end(SYSTEM, handle, Status.COMMITTED)) == (None, 2)


@pytest.mark.parametrize("is_writing", [False, True])
async def test_acknowledgements_share_the_sync_of_the_outcome(node, home, monkeypatch, is_writing):
    subscriber = await Subscriber.open(node)
    for payload in (b"a", b"b", b"c"):
        await publish(node, payload)
    await subscriber.receive(3)
    first, second, _ = (MessagePosition(x.ledger_id, x.entry_id) for x in subscriber.deliveries)
    transaction, topic = await Transaction.begin(node), await node.topic()
    await transaction.acknowledge(second)
    participant = topic.features.open(TransactionFeature).open_participant()
    with monkeypatch.context() as patch:
        writes = HeldWrites(patch, topic)
        if is_writing:
            topic.subscription_named("s").acknowledge([first], None, lambda _error: None)
            await eventually(lambda: bool(writes.held))
        end = participant.end(transaction.handle.transaction_id, Status.COMMITTED)
        assert await writes.syncs_of(end) == (None, 3 if is_writing else 1)

    await reload(node, "crash")
    assert (await node.topic()).subscription_named("s").backlog.messages == 2 - is_writing


@pytest.mark.parametrize("slow", ["coordinator", "participant"])
async def test_a_client_waits_for_both_writes(node, home, monkeypatch, slow):
    with monkeypatch.context() as patch:
        writes = HeldWrites(patch, home if slow == "coordinator" else await node.topic())
        requests = node.broker.transactions
        begin = asyncio.create_task(requests.begin_and_add(SYSTEM, TOPIC, 600_000, [TOPIC]))
        await asyncio.wait([begin], timeout=0.1)
        assert not begin.done()
        (handle, _), _ = await writes.syncs_of(begin)

    await Transaction(node, handle).send(b"a")
    await reload(node, "crash", home.name)
    await Transaction(node, handle).commit()
    assert await read_all(node) == [b"a"]


async def test_a_transactional_id_opens_nothing_until_its_beginning_is_durable(
    node, home, monkeypatch
):
    ids = home.features.open(TransactionFeature).open_transactional_ids()
    producer, topic = await ids.init("id", 600_000, NO_PRODUCER), await node.topic()
    with monkeypatch.context() as patch:
        writes = HeldWrites(patch, home, await node.topic(OTHER))
        add = asyncio.create_task(ids.add("id", producer, [TOPIC]))
        await asyncio.wait([add], timeout=0.1)
        assert not topic.log.transactions.open
        await writes.syncs_of(add)
        assert await writes.syncs_of(ids.add("id", producer, [OTHER])) == (None, 1)


async def test_a_participant_that_fails_is_left_for_the_next_request(node, home, monkeypatch):
    async def fail(*_):
        raise ConnectionFailed("the step is lost")

    requests = node.broker.transactions
    with monkeypatch.context() as patch:
        patch.setattr(Participant, "join", fail)
        handle, added = await requests.begin_and_add(SYSTEM, TOPIC, 600_000, [TOPIC])

    assert not added
    assert [*home.features.open(TransactionFeature).store.unfinished] == [handle.transaction_id]
    await requests.add(SYSTEM, handle, [TOPIC])
    await Transaction(node, handle).send(b"a")
    await Transaction(node, handle).commit()
    assert await read_all(node) == [b"a"]


@pytest.mark.parametrize("how", ["unload", "timer", "crash"])
async def test_only_a_crash_repeats_a_finished_decision(node, monkeypatch, how):
    if how == "timer":
        monkeypatch.setattr("broker.features.transactions.coordinator.FINISHED_DELAY_S", 0.01)
    transaction = await Transaction.begin(node)
    await transaction.send(b"a")
    await transaction.commit()
    await asyncio.sleep(0.05)
    told, tell = [], TransactionCoordinator._tell_participants
    monkeypatch.setattr(
        TransactionCoordinator, "_tell_participants", lambda *x: told.append(x) or tell(*x)
    )

    await reload(node, "unload" if how == "unload" else "crash", transaction.coordinator)
    await transaction.commit()

    assert len(told) == (how == "crash")
    assert await read_all(node) == [b"a"]
