"""Decisions, timeouts, and coordinators that fail."""

import asyncio
from dataclasses import replace

import pytest

from broker.api.requests import SYSTEM
from broker.api.transactions import Status, TransactionInfo
from broker.features.transactions.api import Action, TransactionHandle, TransactionStep
from broker.features.transactions.coordinator import TransactionCoordinator
from broker.features.transactions.feature import TransactionFeature
from broker.features.transactions.participant import Participant
from broker.settings import TransactionLimits
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    NotSupported,
    ResourceInUse,
    TopicNotFound,
    TransactionAborted,
    TransactionNotFound,
)
from magnetar.topic import TopicName
from tests.broker.features.transactions.conftest import (
    LIMITS,
    OTHER,
    RELOADS,
    Transaction,
    publish,
    read_all,
    reload,
)
from tests.broker.world import TOPIC, Subscriber
from tests.support.waiting import eventually


@RELOADS
async def test_an_outcome_is_final_and_a_request_may_be_repeated(node, how):
    kept, dropped = await Transaction.begin(node), await Transaction.begin(node)
    await reload(node, how, kept.coordinator)
    await kept.commit()
    await dropped.abort()
    await reload(node, how, kept.coordinator)

    await kept.commit()
    await dropped.abort()
    with pytest.raises(TransactionAborted):
        await dropped.commit()
    with pytest.raises(InvalidArgument, match="already committed"):
        await kept.abort()
    with pytest.raises(TransactionAborted):
        await node.broker.transactions.add(SYSTEM, dropped.handle, [TOPIC])


async def test_a_transaction_times_out_although_nobody_uses_its_coordinator(node):
    subscriber, transaction = await Subscriber.open(node), await Transaction.begin(node)
    await transaction.send(b"x")
    await publish(node, b"after")

    node.clock.wall_offset_ms += 600_000
    await reload(node, "crash", transaction.coordinator)

    assert await subscriber.receive(1) == [b"after"]
    with pytest.raises(TransactionAborted, match="timed out"):
        await transaction.commit()


async def test_a_decision_reaches_the_participants_although_its_coordinator_dies(node, monkeypatch):
    transaction = await Transaction.begin(node, TOPIC, OTHER)
    subscribers = [await Subscriber.open(node, topic=topic) for topic in (TOPIC, OTHER)]
    for topic in (TOPIC, OTHER):
        await transaction.send(b"a", topic=topic)
    with monkeypatch.context() as patch:
        patch.setattr("broker.features.transactions.coordinator.WAIT_S", 0)
        patch.setattr(TransactionCoordinator, "_tell_participants", lambda *_: asyncio.Future())
        await transaction.commit()
        await reload(node, "crash", transaction.coordinator)

    assert [await one.receive(1) for one in subscribers] == [[b"a"], [b"a"]]


async def test_a_decision_is_repeated_until_the_participant_confirms_it(made, monkeypatch):
    node = await made.broker(transactions=TransactionLimits(resolve_interval_s=600))
    transaction = await Transaction.begin(node)
    await transaction.send(b"a")

    async def fail_once(*_):
        patch.undo()
        raise ConnectionFailed("the step is lost")

    with monkeypatch.context() as patch:
        patch.setattr(Participant, "end", fail_once)
        await transaction.commit()

    assert await read_all(node) == [b"a"]


async def test_a_transaction_spans_brokers_and_survives_the_death_of_one(made):
    nodes = [await made.broker(name, transactions=LIMITS) for name in ("b1", "b2")]
    await nodes[0].topic(TOPIC)
    await nodes[1].topic(OTHER)
    transaction = await Transaction.begin(nodes[0], TOPIC, OTHER)
    await transaction.send(b"here")
    await replace(transaction, node=nodes[1]).send(b"there", topic=OTHER)

    await made.kill(nodes[1])
    await transaction.commit()

    assert [await read_all(nodes[0], topic) for topic in (TOPIC, OTHER)] == [[b"here"], [b"there"]]


async def test_a_participant_that_joins_too_late_does_not_block_its_consumers(node):
    subscriber, transaction = await Subscriber.open(node), await Transaction.begin(node)
    await transaction.abort()
    info = TransactionInfo(transaction.handle.transaction_id, transaction.coordinator)

    await node.broker.transaction_router.route(TransactionStep(Action.JOIN, info), [TOPIC])
    await transaction.send(b"late")
    await publish(node, b"after")

    assert await subscriber.receive(1) == [b"after"]


@pytest.mark.parametrize("crashes_before", [False, True])
async def test_a_join_that_arrives_after_the_commit_cannot_abort_its_messages(made, crashes_before):
    node = await made.broker(transactions=replace(LIMITS, max_outcomes=1, resolve_interval_s=600))
    transaction, later = await Transaction.begin(node), await Transaction.begin(node, OTHER)
    await transaction.send(b"a")
    await transaction.commit()
    await later.commit()  # the coordinator forgets the first outcome
    if crashes_before:
        await reload(node, "crash")
    info = TransactionInfo(transaction.handle.transaction_id, transaction.coordinator)

    await node.broker.transaction_router.route(TransactionStep(Action.JOIN, info), [TOPIC])
    await reload(node, "crash")

    topic = await node.topic()
    await eventually(lambda: not topic.log.transactions.open)
    assert await read_all(node) == [b"a"]


async def test_deleting_a_participant_or_the_coordinator_leaves_no_transaction_open(
    node, monkeypatch
):
    monkeypatch.setattr("broker.features.transactions.coordinator.MAX_RETRY_S", 0.001)
    first, second = await Transaction.begin(node, TOPIC, OTHER), await Transaction.begin(node)
    await first.send(b"a")
    await second.send(b"b")
    await publish(node, b"after")

    with pytest.raises(ResourceInUse, match="it has 2 open transactions"):
        await node.broker.lifecycle.delete(first.coordinator)
    await node.broker.lifecycle.delete(OTHER, force=True)
    await first.commit()
    assert (
        len((await node.topic(first.coordinator)).features.get(TransactionFeature).store.unfinished)
        == 1
    )
    await node.broker.lifecycle.delete(first.coordinator, force=True)

    topic = await node.topic()
    await eventually(lambda: not topic.log.transactions.open)
    assert await read_all(node) == [b"a", b"after"]
    with pytest.raises(TransactionNotFound):
        await second.commit()


async def test_bad_requests_change_nothing(made):
    node = await made.broker(transactions=TransactionLimits(max_open=1, max_partitions=1))
    requests, transaction = node.broker.transactions, await Transaction.begin(node)
    await node.broker.catalog.create_topic(TopicName.parse("wide"), 2)
    await node.topic(OTHER)

    for timeout_ms, setting in ((0, "max_timeout_ms"), (10**9, "max_timeout_ms"), (1, "max_open")):
        with pytest.raises(InvalidArgument, match=setting):
            await requests.begin_and_add(SYSTEM, TOPIC, timeout_ms, ())
    for topic, error in {
        "missing": TopicNotFound,
        "non-persistent://public/default/t": NotSupported,
        "wide": InvalidArgument,
        OTHER: InvalidArgument,
    }.items():
        with pytest.raises(error):
            await requests.add(SYSTEM, transaction.handle, [topic])
    with pytest.raises(TransactionNotFound):
        await requests.end(replace(SYSTEM, role="other"), transaction.handle, Status.COMMITTED)
    with pytest.raises(TransactionNotFound):
        await requests.end(SYSTEM, TransactionHandle("no/where", 1), Status.COMMITTED)

    [left] = (
        (await node.topic(transaction.coordinator))
        .features.get(TransactionFeature)
        .store.unfinished.values()
    )
    assert ([*left.participants], left.status) == ([TOPIC], Status.OPEN)


async def test_a_forgotten_outcome_is_reported_as_unknown(made):
    node = await made.broker(transactions=TransactionLimits(max_outcomes=1))
    first, second = await Transaction.begin(node), await Transaction.begin(node)
    await first.commit()
    await second.commit()

    with pytest.raises(TransactionNotFound):
        await first.commit()
