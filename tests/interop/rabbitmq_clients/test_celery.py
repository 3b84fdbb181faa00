"""Celery's callers at one broker, and its workers at another."""

import asyncio
import gc
import json
import os
import secrets
import signal
import sys
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pika
import pytest

from bench.peers.servers import start_server, start_zookeeper
from server.local.commands import tree_environment
from server.local.process_cluster import ProcessCluster
from tests.interop.rabbitmq_clients import celery_app
from tests.support.waiting import eventually_blocking

pytestmark = [
    pytest.mark.timeout(300),
    # Celery leaves the sockets of its pools to the garbage collector.
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
]

WAIT_S = 60
TASKS = 10_000


@pytest.fixture(scope="module", autouse=True)
def _collect_sockets():
    yield
    gc.collect()


def kill(worker) -> None:
    """Kill a worker with its pool."""
    with suppress(ProcessLookupError):
        os.killpg(worker.pid, signal.SIGKILL)


def start_worker(stack: ExitStack, log: Path, processes: int, **variables: str):
    options = f"--hostname={log.stem}@test", f"--concurrency={processes}", "--loglevel=info"
    command = [sys.executable, "-m", celery_app.__name__, "worker", *options]
    worker = start_server(stack, log, command, tree_environment() | variables)
    stack.callback(kill, worker)
    worker.wait_until_ready(" ready.", WAIT_S)
    return worker


def noted(path: Path) -> list[int]:
    return [*map(int, path.read_text().split("\n")[:-1])] if path.exists() else []


@pytest.fixture(scope="module")
def app(urls, tmp_path_factory):
    """An app with a worker that has one process, and so prefetches four tasks."""
    settings = {"queue": secrets.token_hex(6)}
    with ExitStack() as stack:
        log = tmp_path_factory.mktemp("celery") / "plain.log"
        start_worker(stack, log, 1, AMQP_URL=urls[1], SETTINGS=json.dumps(settings))
        yield stack.enter_context(celery_app.new_app(urls[0], **settings))


def test_results_and_exceptions_return(app):
    results = [app.tasks["echo"].delay({"number": number}) for number in range(50)]

    assert [one.get(WAIT_S)["number"] for one in results] == [*range(50)]
    with pytest.raises(ValueError, match="no luck"):
        app.tasks["fail"].delay("no luck").get(WAIT_S)


def test_a_task_is_retried(app):
    assert app.tasks["third_time"].delay().get(WAIT_S) == 2


def test_a_countdown_holds_a_task_back(app):
    due = datetime.now(UTC) + timedelta(seconds=2)

    assert app.tasks["echo"].apply_async(["late"], countdown=2).get(WAIT_S) == "late"
    assert datetime.now(UTC) >= due


def test_a_task_behind_eight_with_an_eta_does_not_wait_for_them(app):
    for number in range(8):
        app.tasks["echo"].apply_async([number], eta=datetime.now(UTC) + timedelta(hours=1))

    assert app.tasks["echo"].delay("now").get(WAIT_S) == "now"
    assert len(app.control.inspect(timeout=WAIT_S, limit=1).scheduled()["plain@test"]) == 8


def test_a_worker_responds_to_ping(app):
    assert app.control.inspect(timeout=WAIT_S, limit=1).ping() == {"plain@test": {"ok": "pong"}}


def test_events_report_each_step_of_a_task(app):
    steps, results = [], []

    def on_event(event):
        if event["type"] == "worker-heartbeat" and not results:
            app.control.enable_events(reply=True, limit=1, timeout=WAIT_S)
            results.append(app.tasks["echo"].delay("seen"))
        elif results and event.get("uuid") == results[0].id:
            steps.append(event["type"])
            receiver.should_stop = len(steps) == 3

    with app.connection() as connection:
        receiver = app.events.Receiver(connection, handlers={"*": on_event})
        receiver.capture(limit=100, timeout=WAIT_S)

    assert steps == ["task-received", "task-started", "task-succeeded"]


def test_urgent_tasks_run_first(urls, tmp_path):
    settings = {"queue": secrets.token_hex(6), "task_queue_max_priority": 10}
    priorities, path = [1, 5, 0, 9, 3] * 6, tmp_path / "noted"
    confirmed = {"broker_transport_options": {"confirm_publish": True}}
    with ExitStack() as stack:
        app = stack.enter_context(celery_app.new_app(urls[0], **settings, **confirmed))
        for one in priorities:
            app.tasks["note"].apply_async([str(path), one], priority=one)
        log = tmp_path / "urgent.log"
        start_worker(stack, log, 1, AMQP_URL=urls[1], SETTINGS=json.dumps(settings))
        eventually_blocking(
            lambda: len(noted(path)) == len(priorities), timeout_s=WAIT_S, pause_s=0.1
        )

    assert noted(path) == sorted(priorities, reverse=True)


@pytest.mark.timeout(1_200)
def test_all_tasks_complete_while_processes_are_killed(deployment, tmp_path, monkeypatch):
    """The killed broker owns the queue, and has the connections of the caller and of a worker."""
    if deployment == "rabbitmq":
        pytest.skip("it kills Magnetar's processes")
    path = tmp_path / "noted"
    with ExitStack() as stack:
        metadata_url = f"zk://{start_zookeeper(stack, tmp_path).address}/magnetar"
        cluster = ProcessCluster(tmp_path, bookies=4, metadata_url=metadata_url, amqp=True)
        stack.enter_context(cluster)
        with pika.BlockingConnection(pika.URLParameters(cluster.amqp_url())) as connection:
            connection.channel().queue_declare("celery", durable=True)
        owner = asyncio.run(cluster.owner_of("celery"))
        urls = [cluster.amqp_url(one) for one in sorted(cluster.broker_names, key=owner.__ne__)]
        workers = [
            start_worker(stack, tmp_path / f"w{at}.log", 2, COOKBOOK="1", AMQP_URL=";".join(order))
            for at, order in enumerate([urls, urls, urls[::-1]])
        ]
        monkeypatch.setenv("AMQP_URL", ";".join(urls))
        app = stack.enter_context(celery_app.with_tasks(celery_app.cookbook_app()))
        assert app.tasks["tasks.add"].delay(2, 3).get(WAIT_S) == 5
        failures = {
            TASKS // 4: lambda: kill(workers[0]),
            TASKS // 2: lambda: cluster.kill(owner),
            TASKS * 3 // 4: lambda: cluster.kill(cluster.bookie_names[0]),
        }
        for number in range(TASKS):
            app.tasks["note"].delay(str(path), number)
            if number in failures:
                failures[number]()
        eventually_blocking(lambda: len(set(noted(path))) == TASKS, timeout_s=600, pause_s=0.1)

        print(f"{TASKS:,} tasks ran {len(noted(path)):,} times")
        assert app.tasks["tasks.add"].delay(3, 4).get(WAIT_S) == 7
        replies = app.control.inspect(timeout=WAIT_S, limit=2).ping()
        assert sorted(replies) == ["w1@test", "w2@test"]
