"""A function without `exactly_once` goes on while its results are being stored."""

import asyncio
from collections import defaultdict

import pytest

from magnetar import (
    TOMBSTONE,
    App,
    ConsumerType,
    DeadLetterPolicy,
    InitialPosition,
    Message,
    Output,
    ScheduleOutcome,
)
from magnetar.errors import BacklogQuotaExceeded, InvalidArgument, OperationTimeout
from magnetar.sending.producer_cache import ProducerCache
from magnetar.sending.topic_schedule import TopicSchedule
from magnetar.testing import wait_until_drained
from magnetar.worker.outputs import Outputs, Publisher
from magnetar.worker.reports import report_of
from tests.client.worker.conftest import read_all
from tests.client.worker.jobs import drain
from tests.support.waiting import eventually


def send(client, topic, count, keys=1):
    with client.create_producer(topic) as producer:
        for number in range(count):
            producer.send_async(b"%d" % number, partition_key=str(number % keys))


def numbers(client, topic):
    by_key = defaultdict(list)
    for one in read_all(client, topic):
        by_key[int(one.partition_key)].append(int(one.data))
    return by_key


def fail_sends(monkeypatch, errors):
    """Raise the next of `errors[payload]` instead of sending that result."""
    original = ProducerCache.send

    async def send_or_fail(cache, topic, content, *arguments, **options):
        if topic.endswith("-out") and errors.get(content):
            raise errors[content].pop()
        return await original(cache, topic, content, *arguments, **options)

    monkeypatch.setattr(ProducerCache, "send", send_or_fail)


@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("step", ["producer", "send"])
def test_a_function_that_cannot_publish_is_not_connected(
    url, client, topic, monkeypatch, exactly_once, step
):
    app, original = App(), getattr(ProducerCache, step)

    async def refuse(*_arguments, **_options):
        raise BacklogQuotaExceeded("the topic is full")

    @app.function(topic, "s", output=f"{topic}-out", exactly_once=exactly_once)
    async def copy(data: bytes):
        return data

    async def is_connected():
        return (await report_of(app))["handlers"][0]["connected"]

    async def run():
        async with app.running(url) as own:
            try:
                await eventually(is_connected, False, timeout_s=10)
            finally:
                monkeypatch.setattr(ProducerCache, step, original)
            await wait_until_drained(own, topic, "s")
            await eventually(is_connected)

    monkeypatch.setattr(ProducerCache, step, refuse)
    send(client, topic, 1)
    asyncio.run(run())

    assert numbers(client, f"{topic}-out") == {0: [0]}


def test_calls_go_on_up_to_a_bound_and_nothing_is_acknowledged_early(
    url, client, topic, monkeypatch
):
    monkeypatch.setattr("magnetar.worker.function_listener.MAX_INPUTS", 10)
    app, calls, disk, attempt = App(), [], asyncio.Event(), Publisher.attempt

    async def slow(*arguments):
        await disk.wait()
        return await attempt(*arguments)

    @app.function(topic, "s", output=f"{topic}-out")
    async def copy(data: bytes):
        calls.append(data)
        return data

    async def run():
        async with app.running(url) as own:
            await eventually(lambda: len(calls) > 10)
            with pytest.raises(OperationTimeout, match="the backlog is 100"):
                await wait_until_drained(own, topic, "s", timeout_s=0.15)
            assert len(calls) <= 21
            disk.set()
            await wait_until_drained(own, topic, "s")

    monkeypatch.setattr(Publisher, "attempt", slow)
    send(client, topic, 100)
    asyncio.run(run())

    assert numbers(client, f"{topic}-out") == {0: list(range(100))}


@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.parametrize("kind", [ConsumerType.KeyShared, ConsumerType.Exclusive])
@pytest.mark.parametrize("error", [InvalidArgument, BacklogQuotaExceeded])
def test_a_failed_result_is_neither_overtaken_nor_lost(
    url, client, topic, monkeypatch, error, kind, concurrency
):
    app, retried = App(), set()
    errors = {b"20": [error("refused")] * 50}

    @app.function(topic, "s", output=f"{topic}-out", consumer_type=kind, redelivery_backoff=[0.01])
    async def copy(message: Message):
        if message.redelivery_count:
            retried.add(message.data)
            errors.clear()
        return message.data

    if error is BacklogQuotaExceeded:
        del errors[b"20"][2:]
    send(client, topic, 90, keys=3)
    fail_sends(monkeypatch, errors)
    drain(app, url, (topic, "s"), concurrency=concurrency)

    assert numbers(client, f"{topic}-out") == {key: list(range(key, 90, 3)) for key in range(3)}
    assert retried == ({b"20"} if error is InvalidArgument else set())


@pytest.mark.parametrize("kind", [ConsumerType.KeyShared, ConsumerType.Shared])
def test_only_the_input_of_a_refused_result_becomes_a_dead_letter(
    url, client, topic, monkeypatch, kind
):
    app, policy = App(), DeadLetterPolicy(1)
    app.function(
        topic,
        "s",
        output=f"{topic}-out",
        consumer_type=kind,
        dead_letter_policy=policy,
    )(lambda message: message.data)
    send(client, topic, 300)
    fail_sends(monkeypatch, {b"7": [InvalidArgument("refused")] * 50})

    drain(app, url, (topic, "s"))

    assert numbers(client, f"{topic}-s-dead") == {0: [7]}
    assert sorted(numbers(client, f"{topic}-out")[0]) == [x for x in range(300) if x != 7]


@pytest.mark.parametrize(
    ("kind", "concurrency", "keys"),
    [
        (ConsumerType.KeyShared, 1, "abba"),
        (ConsumerType.KeyShared, 4, "abba"),
        (ConsumerType.Failover, 1, "abcd"),
    ],
)
@pytest.mark.parametrize("in_thread", [False, True])
def test_a_later_call_can_cancel_a_named_result(
    url, client, topic, monkeypatch, kind, concurrency, keys, in_thread
):
    app, output, attempt, outcomes = App(), f"{topic}-out", Publisher.attempt, []

    async def slow(*arguments):
        await asyncio.sleep(0.02)
        return await attempt(*arguments)

    def remind(command: str):
        verb, name = command.split()
        if verb == "cancel":
            outcomes.append(client.admin.schedule.cancel_named(output, name))
        return Output(b"", deliver_after=3_600, schedule_key=name) if verb == "set" else None

    async def remind_in_loop(command: str):
        return await asyncio.to_thread(remind, command)

    function = remind if in_thread else remind_in_loop
    app.function(topic, "s", output=output, consumer_type=kind)(function)
    monkeypatch.setattr(Publisher, "attempt", slow)
    with client.create_producer(topic) as producer:
        for name in "123":
            commands = (f"set {name}", "skip it", "skip it", f"cancel {name}")
            for command, key in zip(commands, keys, strict=True):
                producer.send_async(command.encode(), partition_key=key)
    drain(app, url, (topic, "s"), concurrency=concurrency)

    assert outcomes == [ScheduleOutcome.CANCELLED] * 3
    assert client.admin.schedule.count(output) == 0


@pytest.mark.parametrize("kind", [ConsumerType.KeyShared, ConsumerType.Shared])
def test_the_last_output_of_a_name_decides_although_a_cancellation_fails_once(
    url, client, topic, monkeypatch, kind
):
    app, output, cancel, failed = App(), f"{topic}-out", TopicSchedule.cancel, []

    async def failing_once(*arguments):
        if not failed:
            failed.append(True)
            raise OperationTimeout("no response")
        return await cancel(*arguments)

    @app.function(topic, "s", output=output, consumer_type=kind)
    def remind(commands: str):
        for verb, name in commands.split():
            if verb == "+":
                yield Output(b"", deliver_after=3_600, schedule_key=name)
            else:
                yield Output(TOMBSTONE, schedule_key=name)

    monkeypatch.setattr(TopicSchedule, "cancel", failing_once)
    with client.create_producer(topic) as producer:
        for commands in ("+a +b -b", "-c +c +d", "-a -e", "+f -f +f"):
            producer.send_async(commands.encode())
    drain(app, url, (topic, "s"))

    waiting = client.admin.schedule.list(output).messages
    assert failed and sorted(one.schedule_key for one in waiting) == [*"cdf"]
    with client.create_reader(output, InitialPosition.Earliest) as reader:
        assert not reader.has_message_available()


@pytest.mark.parametrize(
    "named", [{"schedule_key": "a"}, {"properties": {"magnetar.schedule_key": "a"}}]
)
def test_a_transaction_takes_no_cancellation(named):
    outputs = Outputs("persistent://public/default/out", None, transaction_timeout_s=10)

    with pytest.raises(InvalidArgument, match="exactly_once cannot delay or cancel"):
        outputs.collect(Output(TOMBSTONE, **named))


def test_only_its_key_waits_for_a_named_result_and_the_wait_has_no_time_limit(
    url, client, topic, monkeypatch
):
    app, calls, disk, attempt = App(), [], asyncio.Event(), Publisher.attempt

    async def slow(*arguments):
        await disk.wait()
        return await attempt(*arguments)

    @app.function(topic, "s", output=f"{topic}-out", timeout_s=0.05, redelivery_backoff=[0.01])
    async def remind(number: str):
        calls.append(number)
        if calls == [*"0123"]:
            await asyncio.Event().wait()
        return Output(b"", deliver_after=3_600, schedule_key=number)

    async def run():
        async with app.running(url) as own:
            await eventually(lambda: len(calls) >= 3)
            await asyncio.sleep(0.1)
            assert calls == [*"012"]
            disk.set()
            await wait_until_drained(own, topic, "s")

    monkeypatch.setattr(Publisher, "attempt", slow)
    send(client, topic, 4, keys=3)
    asyncio.run(run())

    assert calls == [*"01233"]
