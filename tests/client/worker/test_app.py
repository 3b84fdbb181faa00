"""Apps that run in the test's process, against the plugin's standalone server."""

import asyncio
import re
import threading
from collections import defaultdict

import pytest

from magnetar import App, DeadLetterPolicy, Message, Output
from magnetar.dead_letter import REASON
from magnetar.entry import EntryView, select
from magnetar.errors import BacklogQuotaExceeded, InvalidArgument, MagnetarError, OperationTimeout
from magnetar.schema import AvroSchema, JsonSchema, StringSchema
from magnetar.sending.producer_core import ProducerCore
from magnetar.testing import wait_until_drained
from magnetar.worker.monitoring import page
from magnetar.worker.reports import report_of
from tests.client.worker.conftest import read_all
from tests.client.worker.jobs import Job, drain
from tests.support.waiting import eventually


def send(client, topic, count, **options):
    with client.create_producer(topic, schema=JsonSchema(Job)) as producer:
        for number in range(count):
            producer.send_async(Job(number), **options)


@pytest.mark.extended
def test_an_app_runs_again_in_another_loop_and_begins_with_stored_messages(url, client, topic):
    app, events = App(), []

    @app.on(topic, "plain")
    def plain(job: Job):
        events.append(("plain", job, threading.current_thread() is threading.main_thread()))

    @app.on(topic, "async")
    async def asynchronous(job: Job):
        events.append(("async", job, threading.current_thread() is threading.main_thread()))

    for _ in range(2):
        send(client, topic, 1)
        drain(app, url, (topic, "plain"), (topic, "async"))

    assert sorted(events) == [("async", Job(0), True)] * 2 + [("plain", Job(0), False)] * 2
    with pytest.raises(InvalidArgument, match="not running"):
        _ = app.client


def test_hooks_surround_the_handlers_and_can_publish(url, client, topic):
    app, events = App(), []
    app.on_start(lambda: events.append("start"))
    app.on_stop(lambda: events.append("stop 1"))

    @app.on(topic, "s")
    async def handle(_job: Job):
        events.append("handled")

    @app.on_stop
    async def say_goodbye():
        (await app.client.create_producer(f"{topic}-log")).send(b"bye")
        events.append("stop 2")

    send(client, topic, 1)
    drain(app, url, (topic, "s"))

    assert events == ["start", "handled", "stop 2", "stop 1"]
    assert [one.data for one in read_all(client, f"{topic}-log")] == [b"bye"]


def test_after_a_failed_start_hook_nothing_runs(url, client, topic):
    app, events = App(), []
    app.on(topic, "s")(lambda _: events.append("handled"))
    app.on_start(lambda: 1 / 0)
    app.on_stop(lambda: events.append("stop"))
    send(client, topic, 1)

    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            drain(app, url)

    assert events == []


def test_a_bad_payload_becomes_a_dead_letter_without_a_call(url, client, topic):
    app, seen = App(), []

    @app.on(topic, "s", dead_letter_policy=DeadLetterPolicy(1))
    def handle(job: Job):
        seen.append(job)

    client.create_producer(topic).send(b'{"number": "many"}')
    send(client, topic, 1)
    drain(app, url, (topic, "s"))

    [dead] = read_all(client, f"{topic}-s-dead")
    assert seen == [Job(0)]
    assert re.search(r"InvalidPayload.*number", dead.properties[REASON], re.S)


def routed(job, topic):
    yield job
    yield None
    job.number = -1  # the first result was encoded when it was yielded
    yield Output(
        "text", topic=f"{topic}-other", partition_key="own", properties={"a": "b"}, tag="t"
    )


@pytest.mark.parametrize("kind", ["generator", "async generator", "async", "decorated async"])
def test_a_function_fans_out_filters_and_routes(url, client, topic, kind):
    def generator(job: Job):
        yield from routed(job, topic)

    async def async_generator(job: Job):
        for one in routed(job, topic):
            yield one

    async def returning(job: Job):
        return routed(job, topic)

    def decorated(job: Job):
        return returning(job)

    app = App()
    function = {"generator": generator, "async generator": async_generator, "async": returning}
    app.function(topic, "s", output=f"{topic}-out")(function.get(kind, decorated))
    send(client, topic, 1, partition_key="key", ordering_key="order", properties={"old": "1"})
    drain(app, url, (topic, "s"))

    assert [
        (one.data, one.partition_key, one.ordering_key, one.properties, one.tag)
        for name in ("out", "other")
        for one in read_all(client, f"{topic}-{name}")
    ] == [(b'{"number":0}', "key", "order", {}, None), (b"text", "own", None, {"a": "b"}, "t")]


@pytest.mark.extended
def test_results_keep_the_order_of_each_key_through_failures_and_partitions(url, client, topic):
    app = App()
    for name in (topic, f"{topic}-out"):
        client.admin.topics.create(name, partitions=3)

    @app.function(topic, "s", output=f"{topic}-out", redelivery_backoff=[0.01])
    async def twice(job: Job, message: Message[Job]):
        yield [job.number, 0]
        await asyncio.sleep(job.number % 3 / 1000)
        if job.number % 17 == 0 and not message.redelivery_count:
            raise RuntimeError("after its first result")
        yield [job.number, 1]

    with client.create_producer(topic, schema=JsonSchema(Job)) as producer:
        for number in range(200):
            producer.send_async(Job(number), partition_key=str(number % 7))
    drain(app, url, (topic, "s"), concurrency=8)

    by_key = defaultdict(list)
    for one in read_all(client, f"{topic}-out", schema=JsonSchema(list)):
        by_key[one.partition_key].append(one.value)
    assert by_key == {
        str(key): [[number, part] for number in range(key, 200, 7) for part in (0, 1)]
        for key in range(7)
    }


def test_results_keep_their_order_when_one_is_refused(url, client, topic, monkeypatch):
    """The first batch is refused, as by a backlog quota that frees up just after it."""
    app, next_batches, damaged = App(), ProducerCore.next_batches, []
    send(client, topic, 1)

    def refuse_first(core):
        batches = next_batches(core)
        if batches and not damaged:
            view = EntryView(batches[0])
            batches[0] = select(view, range(view.count), derived=False, producer_name="other")
            damaged.append(True)
        return batches

    def to_quota_error(error):
        return BacklogQuotaExceeded(error.message)

    monkeypatch.setattr(ProducerCore, "next_batches", refuse_first)
    monkeypatch.setattr("magnetar.sending.producer.to_exception", to_quota_error)

    @app.function(topic, "s", output=f"{topic}-out")
    def split(_job: Job):
        yield Output(b"other key", topic=f"{topic}-out", partition_key="b")
        yield from (b"%d" % number * 100_000 for number in range(4))

    drain(app, url, (topic, "s"))

    assert damaged
    assert [one.data[:1] for one in read_all(client, f"{topic}-out")] == [
        b"o",
        b"0",
        b"1",
        b"2",
        b"3",
    ]


@pytest.mark.extended
def test_results_keep_the_order_of_each_key_while_workers_come_and_go(url, client, topic):
    handled = defaultdict(int)

    async def worker(name, jobs):
        app = App()

        @app.function(topic, "s", output=f"{topic}-out", concurrency=4, receiver_queue_size=20)
        async def copy(job: Job):
            handled[name] += 1
            await asyncio.sleep(0.001)
            return job

        async with app.running(url) as own:
            while handled[name] < jobs:
                await producer_has_sent(own)

    async def producer_has_sent(own):
        async with await own.create_producer(topic, schema=JsonSchema(Job)) as producer, lock:
            for _ in range(20):
                sent.append(len(sent))
                producer.send(Job(sent[-1]), partition_key=str(sent[-1] % 50))
            await producer.flush()

    async def run():
        async with asyncio.timeout(60):
            await asyncio.gather(*(worker(name, 60 * name) for name in (1, 2, 3)))

    sent, lock, rest = [], asyncio.Lock(), App()
    asyncio.run(run())
    rest.function(topic, "s", output=f"{topic}-out", schema=JsonSchema(Job))(lambda one: one.value)
    drain(rest, url, (topic, "s"))

    got = [one.value.number for one in read_all(client, f"{topic}-out", schema=JsonSchema(Job))]
    assert sorted(got, key=lambda number: number % 50) == sorted(sent, key=lambda one: one % 50)


def test_an_input_waits_until_its_output_can_be_stored(url, client, topic, caplog):
    app, out = App(), f"{topic}-out"
    app.function(topic, "s", output=out, dead_letter_policy=DeadLetterPolicy(1))(
        lambda message: message.data
    )
    client.admin.topics.create(out)
    client.admin.topics.terminate(out)
    send(client, topic, 1)

    async def run():
        async with app.running(url) as own:
            await eventually(lambda: "cannot publish a result" in caplog.text)
            with pytest.raises(OperationTimeout, match="the backlog is 1"):
                await wait_until_drained(own, topic, "s", timeout_s=0)
            await own.admin.topics.delete(out, force=True)
            await wait_until_drained(own, topic, "s")

    asyncio.run(run())
    assert len(read_all(client, out)) == 1


@pytest.mark.parametrize(
    ("function", "reason"),
    [
        (lambda _: iter(int, 1), "more than 10 results"),
        (lambda _: iter([b"first", threading.Event()]), "cannot be validated"),
        (lambda _: iter([b"first", Output(b"", topic="a b")]), "InvalidTopicName"),
        (lambda _: iter([b"first", Output(b"", tag="a b")]), "not a valid tag"),
        (lambda _: bytes(6 << 20), "MessageTooLarge"),
        (lambda _: iter([b"first", bytes(6 << 20)]), "MessageTooLarge"),
        (lambda _: iter([b"first", Output(b"", topic="public/missing/t")]), "TopicNotFound"),
    ],
)
def test_an_invalid_result_fails_its_input(url, client, topic, function, reason, monkeypatch):
    monkeypatch.setattr("magnetar.worker.outputs.MAX_OUTPUTS", 10)
    app = App()
    app.function(topic, "s", output=f"{topic}-out", dead_letter_policy=DeadLetterPolicy(1))(
        function
    )
    send(client, topic, 1)

    drain(app, url, (topic, "s"))

    assert reason in read_all(client, f"{topic}-s-dead")[0].properties[REASON]
    assert read_all(client, f"{topic}-out") == []


def test_an_ended_consumer_shows_in_the_pages_and_is_raised(url, client, topic):
    app = App()
    app.on(topic, 'a"b')(lambda _: None)
    send(client, topic, 3)

    async def get(path):
        report = await report_of(app)
        return page(path, lambda: [report])

    async def run():
        async with app.running(url) as own:
            await wait_until_drained(own, topic, 'a"b')
            assert (await get("/readyz"))[0] == 200
            labels = f'{{handler="<lambda>",process="0",subscription="a\\"b",topics="{topic}"}}'
            assert f"magnetar_worker_handled_total{labels} 3.0\n" in (await get("/metrics"))[1]
            await own.admin.subscriptions.delete(topic, 'a"b', force=True)
            await asyncio.gather(app._listeners[0][1].finished(), return_exceptions=True)
            assert (await get("/readyz"))[0] == 503

    with pytest.raises(MagnetarError, match="subscription"):
        asyncio.run(run())


def test_an_output_schema_is_registered_and_an_annotation_is_not_checked(url, client, topic):
    written = {"type": "record", "name": "Job", "fields": [{"name": "number", "type": "long"}]}
    reading = {
        **written,
        "fields": [{"name": "a", "type": "int", "default": 0}, *written["fields"]],
    }
    client.create_producer(topic, schema=StringSchema()).send('{"number": 7}')
    app = App()

    @app.function(topic, "s", output=f"{topic}-out", output_schema=AvroSchema(Job, written))
    def convert(job: Job):
        return job

    drain(app, url, (topic, "s"))

    [message] = read_all(client, f"{topic}-out", schema=AvroSchema(None, reading))
    assert message.value == {"a": 0, "number": 7}
