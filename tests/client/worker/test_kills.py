"""Functions whose workers and brokers are killed."""

import signal

import pytest

from magnetar import InitialPosition
from magnetar.sync import THREAD
from magnetar.testing import wait_until_drained
from server.local.process_cluster import ProcessCluster
from tests.client.worker.app_folder import LIMIT_S, Folder, by_key, expected, fill

pytestmark = pytest.mark.extended

COPY = """
import asyncio, os
import magnetar

app = magnetar.App()

@app.function(os.environ["TOPIC"], "s", output=os.environ["TOPIC"] + "-out", concurrency=8)
async def copy(number: int):
    await asyncio.sleep(0.01)
    while not os.path.exists(f"allow-{number // 500 * 500}"):
        await asyncio.sleep(0.01)
    return number
"""
TWICE = """
import asyncio, itertools, os, signal
import magnetar

app = magnetar.App()
TOPIC = os.environ["TOPIC"]

class Crash(magnetar.ConsumerInterceptor):
    acknowledged = itertools.count(1)

    def on_acknowledge(self, *_):
        if next(self.acknowledged) == 100 and os.path.exists("crash"):
            os.kill(os.getpid(), signal.SIGKILL)

@app.function(
    TOPIC, "s", output=TOPIC + "-out", exactly_once=%r, transaction_timeout_s=3, concurrency=4,
    interceptors=[Crash()],
)
async def twice(number: int):
    await asyncio.sleep(0.02)
    yield number
    yield magnetar.Output(number, topic=TOPIC + "-other")
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    one_copy = {"ensemble_size": "1", "write_quorum": "1", "ack_quorum": "1"}
    with ProcessCluster(tmp_path_factory.mktemp("cluster"), bookies=1, policies=one_copy) as made:
        yield made


@pytest.fixture
def url(cluster):
    return cluster.service_url


def test_every_input_has_its_output_after_the_worker_and_the_owners_are_killed(
    tmp_path, cluster, client, topic
):
    folder = Folder(tmp_path, COPY, cluster.service_url, topic)
    output = f"{topic}-out"
    client.subscribe(output, "counts").close()
    client.admin.policies.set({"consumer_return_ms": 500}, namespace=topic.rpartition("/")[0])
    fill(client, topic, 2_000)

    def progress():
        return client.admin.subscriptions.stats(output, "counts").backlog_messages

    def start_on(first):
        # 500 inputs at a time, or the worker could finish while a broker restarts.
        (tmp_path / f"allow-{first}").touch()
        folder.until(lambda: progress() > first + 100)

    with folder.worker():
        start_on(0)
    with folder.worker():
        for name, first in ((topic, 500), (output, 1_000)):
            start_on(first)
            owner = THREAD.run(cluster.owner_of(name))
            assert progress() < 2_000
            cluster.kill(owner)
            cluster.restart(owner)
        start_on(1_500)
        wait_until_drained(client, topic, "s", timeout_s=LIMIT_S)

    results = by_key(client, output)
    assert {key: [*dict.fromkeys(numbers)] for key, numbers in results.items()} == expected(2_000)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("exactly_once", [True, False])
def test_only_exactly_once_repeats_no_result_when_workers_and_brokers_are_killed(
    tmp_path, cluster, client, topic, exactly_once
):
    folder = Folder(tmp_path, TWICE % exactly_once, cluster.service_url, topic)
    outputs = (f"{topic}-out", f"{topic}-other")
    client.admin.policies.set({"consumer_return_ms": 500}, namespace=topic.rpartition("/")[0])
    count = 300
    fill(client, topic, count)
    client.admin.subscriptions.create(topic, "s", InitialPosition.Earliest)

    def backlog():
        return client.admin.subscriptions.stats(topic, "s").backlog_messages

    def is_busy_beyond(handled):
        """Add inputs as they run out, so that each kill interrupts some work."""
        nonlocal count
        left = backlog()
        if left < 100:
            fill(client, topic, 200, first=count)
            count += 200
            return False
        return count - left > handled

    def progress():
        handled = count - backlog()
        folder.until(lambda: is_busy_beyond(handled + 30))

    (tmp_path / "crash").touch()  # when results are stored, and their input not acknowledged
    with folder.worker() as process:
        assert process.wait(LIMIT_S) == -signal.SIGKILL
    (tmp_path / "crash").unlink()
    if exactly_once:
        for _ in range(3):
            with folder.worker():
                progress()
        with folder.worker(), folder.worker():
            for name in (topic, outputs[0]):
                progress()
                owner = THREAD.run(cluster.owner_of(name))
                cluster.kill(owner)
                cluster.restart(owner)
    with folder.worker():
        wait_until_drained(client, topic, "s", timeout_s=LIMIT_S)

    for output in outputs:
        with client.create_producer(output) as producer:  # behind any open transaction
            producer.send(b"0", partition_key="end")
        folder.until(lambda output=output: "end" in by_key(client, output))
    results = [by_key(client, output) for output in outputs]

    assert (results == 2 * [expected(count) | {"end": [0]}]) is exactly_once
    assert {number for numbers in results[0].values() for number in numbers} == {*range(count)}
