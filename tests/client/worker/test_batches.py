"""A handler with `batch` takes lists of messages."""

import asyncio
import math
import subprocess
import sys

import pytest

from magnetar import App, ConsumerType, DeadLetterPolicy, Message, Reject, Retry
from magnetar.dead_letter import REASON
from magnetar.errors import InvalidArgument
from magnetar.testing import wait_until_drained
from tests.client.worker.conftest import read_all
from tests.client.worker.jobs import Job, as_kind, drain, listener_of, send_jobs
from tests.support.waiting import eventually

HOUR_S = 3600
CRASHING_APP = """
import asyncio, os, sys
from magnetar import App, DeadLetterPolicy
from magnetar.testing import wait_until_drained

app, (url, topic) = App(), sys.argv[1:]

@app.on(topic, "s", batch=10, dead_letter_policy=DeadLetterPolicy(2))
def store(jobs: list[dict]):
    if {"number": 3} in jobs:
        os._exit(9)
    print(*(job["number"] for job in jobs), flush=True)

async def main():
    async with app.running(url) as client:
        await wait_until_drained(client, topic, "s")

asyncio.run(main())
"""


def numbers(jobs):
    return [job.number for job in jobs]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("partitions", "size"), [(0, 50), (3, 50), (0, 1500)])
def test_a_full_batch_does_not_wait(url, client, topic, is_async, partitions, size):
    app, batches = App(), []

    def store(jobs: list[Job]):
        batches.append(numbers(jobs))
        jobs.clear()

    app.on(topic, "s", batch=size, batch_wait_s=HOUR_S)(as_kind(store, is_async))
    client.admin.topics.create(topic, partitions=partitions)
    send_jobs(client, topic, 2 * size, keys=7)
    drain(app, url, (topic, "s"))

    assert list(map(len, batches)) == [size, size]
    assert sorted(batches[0] + batches[1]) == list(range(2 * size))
    assert listener_of(app).handled == 2 * size


@pytest.mark.parametrize("wait_s", [0, 0.05])
def test_a_batch_that_stays_short_is_passed_after_its_wait(url, client, topic, wait_s):
    app, seen = App(), []

    @app.on(topic, "s", batch=500, batch_wait_s=wait_s)
    def store(messages: list[Message[Job]]):
        seen.extend((one.value, one.partition_key) for one in messages)

    send_jobs(client, topic, 3, keys=2)
    drain(app, url, (topic, "s"))

    assert seen == [(Job(0), "0"), (Job(1), "1"), (Job(2), "0")]


@pytest.mark.parametrize("error", [ValueError("bad"), Reject("bad")], ids=["error", "reject"])
def test_a_failed_batch_is_retried_message_by_message(url, client, topic, error):
    app, batches = App(), []

    @app.on(topic, "s", batch=4, batch_wait_s=HOUR_S, dead_letter_policy=DeadLetterPolicy(1))
    def store(jobs: list[Job]):
        batches.append(numbers(jobs))
        jobs[0].number = -1
        if 2 in batches[-1]:
            raise error

    send_jobs(client, topic, 4)
    drain(app, url, (topic, "s"))

    [dead] = read_all(client, f"{topic}-s-dead")
    assert batches == [[0, 1, 2, 3], [0], [1], [2], [3]]
    assert dead.data == b'{"number":2}'
    assert dead.properties[REASON].endswith("bad")
    assert (listener_of(app).handled, listener_of(app).failed) == (3, 1)


def test_an_undecodable_message_fails_alone(url, client, topic):
    app, batches = App(), []

    @app.on(topic, "s", batch=5, batch_wait_s=HOUR_S, dead_letter_policy=DeadLetterPolicy(1))
    def store(jobs: list[Job]):
        batches.append(numbers(jobs))

    send_jobs(client, topic, 2)
    client.create_producer(topic).send(b"no JSON")
    send_jobs(client, topic, 2)
    drain(app, url, (topic, "s"))

    [dead] = read_all(client, f"{topic}-s-dead")
    assert batches == [[0, 1, 0, 1]]
    assert dead.properties[REASON].startswith("InvalidPayload")


@pytest.mark.parametrize("error", [ValueError, Retry])
@pytest.mark.parametrize("kind", [ConsumerType.Exclusive, ConsumerType.KeyShared])
def test_batches_keep_the_order_through_failures(url, client, topic, kind, error):
    app, stored, failures = App(), [], {5: 3, 6: 2, 31: 4}

    @app.on(topic, "s", batch=8, batch_wait_s=0, consumer_type=kind, redelivery_backoff=[0.002])
    async def store(jobs: list[Job]):
        for number in numbers(jobs):
            if failures.get(number):
                failures[number] -= 1
                raise error
        await asyncio.sleep(0)
        stored.extend(numbers(jobs))

    send_jobs(client, topic, 60, keys=3)
    drain(app, url, (topic, "s"), concurrency=4)

    lines = 1 if kind is ConsumerType.Exclusive else 3
    assert not any(failures.values())
    for line in range(lines):
        assert [one for one in stored if one % lines == line] == list(range(line, 60, lines))


def test_a_retry_applies_to_the_whole_batch(url, client, topic):
    app, batches = App(), []

    @app.on(topic, "s", batch=3, batch_wait_s=HOUR_S, redelivery_backoff=[HOUR_S])
    def store(messages: list[Message]):
        batches.append([one.redelivery_count for one in messages])
        if len(batches) == 1:
            raise Retry(after=0.01)

    send_jobs(client, topic, 3)
    drain(app, url, (topic, "s"))

    assert batches == [[0, 0, 0], [1, 1, 1]]


def test_a_stop_gives_back_a_running_and_a_gathered_batch_without_a_failure(url, client, topic):
    app, batches = App(), []

    @app.on(topic, "s", batch=4, batch_wait_s=HOUR_S, concurrency=2, stop_timeout_s=0)
    async def store(jobs: list[Job]):
        batches.append(numbers(jobs))
        await asyncio.Event().wait()

    async def run():
        async with app.running(url):
            await eventually(lambda: batches)

    send_jobs(client, topic, 6)
    asyncio.run(run())

    with client.subscribe(topic, "s", consumer_type=ConsumerType.Shared) as consumer:
        assert [consumer.receive(30_000).redelivery_count for _ in range(6)] == [0] * 6
    assert batches == [[0, 1, 2, 3]]


@pytest.mark.extended
def test_a_message_that_crashes_its_batch_is_the_only_dead_letter(url, client, topic):
    send_jobs(client, topic, 8)
    stored = set()
    for _ in range(6):
        command = [sys.executable, "-c", CRASHING_APP, url, topic]
        ended = subprocess.run(command, stdout=subprocess.PIPE, check=False, timeout=100)
        stored.update(map(int, ended.stdout.split()))
        if ended.returncode != 9:
            break

    assert ended.returncode == 0
    assert stored == {0, 1, 2, 4, 5, 6, 7}
    assert [one.data for one in read_all(client, f"{topic}-s-dead")] == [b'{"number":3}']


def test_a_batch_passes_the_end_of_a_terminated_topic(url, client, topic):
    app, seen = App(), []

    @app.on(topic, "s", batch=10, batch_wait_s=0.02)
    def store(jobs: list[Job]):
        seen.extend(numbers(jobs))

    async def run():
        await app.run(url)

    send_jobs(client, topic, 13)
    client.admin.topics.terminate(topic)
    asyncio.run(run())

    wait_until_drained(client, topic, "s")
    assert seen == list(range(13))


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"batch": 0}, "from 1 to 50000, not 0"),
        ({"batch": True}, "must be an integer"),
        ({"batch_wait_s": 1}, "add batch="),
        ({"batch": 2, "batch_wait_s": math.nan}, "not nan"),
        ({"batch": 2, "concurrency": 2, "consumer_type": ConsumerType.Failover}, "their order"),
        ({"batch": 2, "concurrency": 2, "hold_failed_keys": True}, "their order"),
    ],
)
def test_invalid_options_are_refused(options, problem):
    with pytest.raises(InvalidArgument, match=problem):
        App().on("t", "s", **options)


def test_only_a_handler_of_one_list_takes_a_batch():
    def single(job: Job): ...
    def both(jobs: list[Job], message: Message): ...

    for handler in (single, both):
        with pytest.raises(InvalidArgument, match="cannot pass a batch"):
            App().on("t", "s", batch=2)(handler)
    with pytest.raises(InvalidArgument, match="one message at a time"):
        App().function("t", "s", output="u", batch=2)


def test_a_list_of_messages_needs_a_batch():
    def archive(messages: list[Message[Job]]): ...

    with pytest.raises(InvalidArgument, match="archive takes a list of messages; add batch="):
        App().on("t", "s")(archive)
