"""Functions with `exactly_once` store each result once, and in the order of its key."""

import asyncio
from collections import Counter

import pytest

from magnetar import App, ConsumerType, DeadLetterPolicy, InitialPosition, Message, Output, Producer
from magnetar.dead_letter import REASON
from magnetar.errors import InvalidArgument, MagnetarError, MessageTooLarge, OperationTimeout
from magnetar.testing import wait_until_drained
from magnetar.transactions.transaction import Transaction
from magnetar.worker.outputs import Publisher
from tests.client.transactions.conftest import before_call
from tests.client.worker.app_folder import Folder, by_key, expected, fill
from tests.client.worker.conftest import read_all
from tests.client.worker.jobs import drain
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

POISON = """
import os, signal
import magnetar

app = magnetar.App()

@app.function(
    os.environ["TOPIC"], "s", output=os.environ["TOPIC"] + "-out", exactly_once=True,
    transaction_timeout_s=3, dead_letter_policy=magnetar.DeadLetterPolicy(2), concurrency=4,
)
async def copy(number: int):
    if number == 5:
        os.kill(os.getpid(), signal.SIGKILL)
    return number
"""


def copying(topic, **options):
    app = App()

    @app.function(topic, "s", output=f"{topic}-out", exactly_once=True, **options)
    async def copy(number: int):
        return number

    return app


def test_inputs_share_transactions_and_keep_their_order(url, client, topic, monkeypatch):
    monkeypatch.setattr("magnetar.worker.function_listener.MAX_INPUTS", 50)
    app, sizes, attempt = App(), [], Publisher.attempt
    for name in (topic, f"{topic}-out"):
        client.admin.topics.create(name, partitions=2)
    fill(client, topic, 400)

    def counted(self, outputs, transaction):
        sizes.append(len(outputs))
        return attempt(self, outputs, transaction)

    @app.function(topic, "s", output=f"{topic}-out", exactly_once=True, redelivery_backoff=[0.01])
    async def copy(number: int, message: Message):
        if number % 7 == 3:
            return
        yield number
        if number % 97 == 0 and not message.redelivery_count:
            raise RuntimeError("after its result")

    monkeypatch.setattr(Publisher, "attempt", counted)
    drain(app, url, (topic, "s"))

    assert by_key(client, f"{topic}-out") == expected(400, range(3, 400, 7))
    assert 1 < max(sizes) <= 50
    assert app._listeners[0][1].handled == 400


@pytest.mark.parametrize("kind", [ConsumerType.KeyShared, ConsumerType.Exclusive])
@pytest.mark.parametrize("how", ["aborted", "unknown"])
def test_a_failed_commit_repeats_no_result(url, client, topic, monkeypatch, kind, how):
    monkeypatch.setattr("magnetar.worker.function_listener.MAX_INPUTS", 30)
    commit, calls = Transaction.commit, []

    async def fails_twice(self):
        calls.append(self)
        if len(calls) in (2, 4) and how == "aborted":
            self._time_out()
        await commit(self)
        if len(calls) in (2, 4):
            raise OperationTimeout("the response is lost")

    monkeypatch.setattr(Transaction, "commit", fails_twice)
    fill(client, topic, 200)

    drain(copying(topic, consumer_type=kind, concurrency=4), url, (topic, "s"))

    assert by_key(client, f"{topic}-out") == expected(200)


def test_an_input_that_is_acknowledged_elsewhere_has_no_result(url, client, topic):
    app = App()
    fill(client, topic, 60)

    @app.function(
        topic, "s", output=f"{topic}-out", exactly_once=True, dead_letter_policy=DeadLetterPolicy(1)
    )
    async def copy(number: int, message: Message):
        if number == 25:
            await app._listeners[0][1].consumer.acknowledge(message)
        return number

    drain(app, url, (topic, "s"))

    assert by_key(client, f"{topic}-out") == expected(60, [25])


def test_an_input_that_is_redelivered_while_it_waits_has_one_result(
    url, client, topic, monkeypatch
):
    app, calls = App(), Counter()
    fill(client, topic, 2)

    async def hold(_call):
        await eventually(lambda: calls[1] == 2)

    @app.function(topic, "s", output=f"{topic}-out", exactly_once=True)
    async def copy(number: int, message: Message):
        if number == 1 and not calls[1]:
            listener = app._listeners[0][1]
            await eventually(lambda: listener._taken)
            listener.consumer.negative_acknowledge(message, 0)  # as an acknowledgement timeout
        calls[number] += 1
        return number

    before_call(monkeypatch, "BeginTransaction", hold)
    drain(app, url, (topic, "s"))

    assert by_key(client, f"{topic}-out") == expected(2)


def test_inputs_do_not_fail_while_results_are_refused(url, client, topic, caplog):
    app, out = copying(topic, dead_letter_policy=DeadLetterPolicy(1)), f"{topic}-out"
    fill(client, topic, 1)

    async def run():
        async with app.running(url) as own:
            await wait_until_drained(own, topic, "s")
            await own.admin.topics.terminate(out)
            await asyncio.to_thread(fill, client, topic, 40)
            await eventually(lambda: "cannot publish a result" in caplog.text)
            await own.admin.topics.delete(out, force=True)
            await wait_until_drained(own, topic, "s")

    asyncio.run(run())
    assert by_key(client, out) == expected(40)


@pytest.mark.parametrize(
    ("result", "reason"),
    [
        (bytes(6 << 20), "MessageTooLarge"),
        (Output(b"", topic="public/missing/t"), "TopicNotFound"),
        (Output(b"", topic="non-persistent://public/default/t"), "use a persistent topic"),
        (b"refused when it is sent", "MessageTooLarge"),
    ],
    ids=["large", "missing", "non-persistent", "late"],
)
def test_an_invalid_result_fails_only_its_input(url, client, topic, monkeypatch, result, reason):
    app, send = App(), Producer.send
    fill(client, topic, 30)

    def refusing(self, content, *rest, **options):
        if content == b"refused when it is sent":
            raise MessageTooLarge("the topic's limit has changed")
        return send(self, content, *rest, **options)

    @app.function(
        topic, "s", output=f"{topic}-out", exactly_once=True, dead_letter_policy=DeadLetterPolicy(1)
    )
    async def copy(number: int):
        yield number
        yield result if number == 7 else None

    monkeypatch.setattr(Producer, "send", refusing)
    drain(app, url, (topic, "s"))

    [dead] = read_all(client, f"{topic}-s-dead")
    assert dead.data == b"7"
    assert reason in dead.properties[REASON]
    assert by_key(client, f"{topic}-out") == expected(30, [7])


def test_a_stop_commits_what_was_handled_and_the_end_of_the_topic_ends_the_app(url, client, topic):
    app, calls = App(), []
    fill(client, topic, 100)
    client.admin.topics.terminate(topic)

    @app.function(topic, "s", output=f"{topic}-out", exactly_once=True)
    async def copy(number: int):
        calls.append(number)
        if number == 50:
            await app.client.stop_listeners()
        return number

    for count in (51, 100):
        asyncio.run(app.run(url))
        assert calls == [*range(count)]
        assert by_key(client, f"{topic}-out") == expected(count)


def test_a_deleted_subscription_is_not_created_again(url, client, topic, monkeypatch):
    app = copying(topic)
    fill(client, topic, 1)

    async def delete(_call):
        await app.client.admin.subscriptions.delete(topic, "s", force=True)

    before_call(monkeypatch, "BeginTransaction", delete)
    with pytest.raises(MagnetarError, match="subscription"):
        asyncio.run(app.run(url))

    assert not client.admin.subscriptions.list(topic)
    assert not read_all(client, f"{topic}-out")


@pytest.mark.parametrize(
    ("topics", "options", "problem"),
    [
        (["in", "non-persistent://public/default/t"], {}, "use a persistent topic"),
        ("in", {"output": "non-persistent://public/default/t"}, "use a persistent topic"),
        ("in", {"transaction_timeout_s": 0}, "invalid transaction timeout"),
        ("in", {"exactly_once": "no"}, "True or False"),
    ],
)
def test_an_invalid_declaration_is_refused(topics, options, problem):
    with pytest.raises(InvalidArgument, match=problem):
        App().function(topics, "s", **{"output": "out", "exactly_once": True, **options})


def test_an_input_that_kills_the_worker_is_the_only_dead_letter(tmp_path, url, client, topic):
    folder = Folder(tmp_path, POISON, url, topic)
    client.admin.policies.set({"consumer_return_ms": 300}, namespace=topic.rpartition("/")[0])
    fill(client, topic, 60)
    client.admin.subscriptions.create(topic, "s", InitialPosition.Earliest)

    def backlog():
        return client.admin.subscriptions.stats(topic, "s").backlog_messages

    for _ in range(5):
        with folder.worker() as process:
            folder.until(lambda: process.poll() is not None or not backlog())
        if not backlog():
            break

    assert [one.data for one in read_all(client, f"{topic}-s-dead")] == [b"5"]
    folder.until(lambda: by_key(client, f"{topic}-out") == expected(60, [5]))
