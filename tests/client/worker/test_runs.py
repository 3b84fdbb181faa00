"""Quick calls share a task and a visit to a thread, and behave as if each had its own."""

import asyncio
import threading
from contextvars import ContextVar

import pytest

from magnetar import App, ConsumerType, DeadLetterPolicy, Message, Output, Retry
from magnetar.dead_letter import REASON
from magnetar.sync.handlers import HandlerThreads
from magnetar.testing import wait_until_drained
from tests.client.worker.conftest import read_all
from tests.client.worker.jobs import Job, as_kind, drain, listener_of, send_jobs
from tests.support.waiting import eventually

TRACE = ContextVar("TRACE", default=None)


@pytest.fixture
def long_runs(monkeypatch):
    """Keep a busy machine from ending the runs."""
    for module in ("runs", "listener"):
        monkeypatch.setattr(f"magnetar.handlers.{module}.RUN_S", 60)


@pytest.mark.usefixtures("long_runs")
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_function", [False, True])
def test_calls_share_their_overhead_but_not_their_context(
    url, client, topic, monkeypatch, is_async, is_function
):
    app, seen, tasks, visits, visit = App(), [], set(), [], HandlerThreads.run

    def counted(*arguments):
        visits.append(None)
        return visit(*arguments)

    def handle(job: Job):
        seen.append((job.number, TRACE.get()))
        TRACE.set(job.number)
        tasks.add(is_async and asyncio.current_task())
        return job

    monkeypatch.setattr(HandlerThreads, "run", counted)
    declare = app.function(topic, "s", output=f"{topic}-out") if is_function else app.on(topic, "s")
    declare(as_kind(handle, is_async))
    send_jobs(client, topic, 900)
    drain(app, url, (topic, "s"))

    assert seen == [(number, None) for number in range(900)]
    assert len(tasks) + len(visits) < 90
    assert sum(listener_of(app).durations.counts) == listener_of(app).handled == 900
    if is_function:
        results = [one.data for one in read_all(client, f"{topic}-out")]
        assert results == [b'{"number":%d}' % number for number in range(900)]


@pytest.mark.usefixtures("long_runs")
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("partitions", [0, 2])
def test_a_failure_within_a_run_fails_its_own_message_and_holds_its_key(
    url, client, topic, is_async, partitions
):
    app, seen, failed = App(), [], []

    def handle(job: Job, message: Message):
        if job.number % 50 == 49 and not message.redelivery_count:
            failed.append(job.number)
            raise ValueError
        seen.append(job.number)

    options = {"consumer_type": ConsumerType.KeyShared, "redelivery_backoff": [0.002]}
    app.on(topic, "s", **options)(as_kind(handle, is_async))
    client.admin.topics.create(topic, partitions=partitions)
    send_jobs(client, topic, 200, keys=3)
    drain(app, url, (topic, "s"))

    assert sorted(failed) == [49, 99, 149, 199]
    for key in range(3):
        assert [one for one in seen if one % 3 == key] == list(range(key, 200, 3))


@pytest.mark.usefixtures("long_runs")
def test_a_result_within_a_run_is_still_checked(url, client, topic):
    app = App()

    @app.function(topic, "s", output=f"{topic}-out", dead_letter_policy=DeadLetterPolicy(1))
    def copy(job: Job):
        yield b"%02d" % job.number
        if job.number == 20:
            yield Output(bytes(6 << 20))

    send_jobs(client, topic, 30)
    drain(app, url, (topic, "s"))

    [dead] = read_all(client, f"{topic}-s-dead")
    assert dead.properties[REASON].startswith("MessageTooLarge")
    assert [int(one.data) for one in read_all(client, f"{topic}-out")] == [
        number for number in range(30) if number != 20
    ]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("concurrency", [1, 3])
def test_a_slow_call_holds_neither_earlier_acknowledgements_nor_later_messages(
    url, client, topic, is_async, concurrency
):
    app, seen, release = App(), [], threading.Event()

    def in_thread(job: Job):
        seen.append(job.number)
        if job.number == 100:
            release.wait(60)

    async def in_loop(job: Job):
        seen.append(job.number)
        if job.number == 100:
            await eventually(release.is_set)

    async def run():
        async with app.running(url, concurrency=concurrency) as own:
            try:
                left = 100 if concurrency == 1 else 1
                async with asyncio.timeout(30):
                    while (await own.admin.subscriptions.stats(topic, "s")).backlog_messages > left:
                        await asyncio.sleep(0.01)
            finally:
                release.set()
            await wait_until_drained(own, topic, "s")

    app.on(topic, "s")(in_loop if is_async else in_thread)
    send_jobs(client, topic, 200)
    asyncio.run(run())

    assert sorted(seen) == list(range(200))


@pytest.mark.usefixtures("long_runs")
@pytest.mark.parametrize("is_async", [False, True])
def test_a_stop_ends_a_run_and_acknowledges_exactly_what_it_has_handled(
    url, client, topic, is_async
):
    seen = []

    def in_thread(message):
        seen.append(message.data)
        if len(seen) == 100:
            client.stop_listeners()

    async def in_loop(message):
        seen.append(message.data)
        if len(seen) == 100:
            await client._client.stop_listeners()

    send_jobs(client, topic, 200)
    with client.subscribe(topic, "s", consumer_type=ConsumerType.Shared):
        pass
    client.on(topic, "s")(in_loop if is_async else in_thread)
    client.run()

    assert len(seen) == client.admin.subscriptions.stats(topic, "s").backlog_messages == 100
    with client.subscribe(topic, "s", consumer_type=ConsumerType.Shared) as consumer:
        assert not any(consumer.receive(30_000).redelivery_count for _ in range(100))


@pytest.mark.parametrize("partitions", [0, 2])
def test_threads_that_share_an_offer_handle_each_message_once(url, client, topic, partitions):
    app, seen = App(), []

    @app.on(topic, "s", concurrency=8, redelivery_backoff=[0.002])
    def handle(job: Job, message: Message):
        if job.number % 100 == 0 and not message.redelivery_count:
            raise Retry
        seen.append((job.number, message.redelivery_count))

    client.admin.topics.create(topic, partitions=partitions)
    send_jobs(client, topic, 2000, keys=7)
    drain(app, url, (topic, "s"))

    assert sorted(seen) == [(number, int(number % 100 == 0)) for number in range(2000)]
