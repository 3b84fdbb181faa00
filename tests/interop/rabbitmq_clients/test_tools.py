"""Tools that use the management API. They call one broker, and the AMQP clients use another."""

import json
import os
import sys
from base64 import b64encode
from contextlib import ExitStack
from urllib.parse import quote, urlsplit
from urllib.request import Request, urlopen

import pika
import pytest

from bench.peers.servers import run_tool, start_server, wait_for_port
from server.local.ports import LOOPBACK, free_port
from server.local.processes import ProcessFailed
from tests.interop.rabbitmq_clients import programs
from tests.support.waiting import eventually_blocking

WAIT_S = 30


def get(url: str):
    login = {"Authorization": f"Basic {b64encode(b'guest:guest').decode()}"}
    with urlopen(Request(url, headers=login), timeout=WAIT_S) as response:
        return json.load(response)


@pytest.fixture(scope="module")
def busy(managed):
    """The queues `celery` and `celery-2` have three jobs each, of which a worker holds one."""
    with pika.BlockingConnection(pika.URLParameters(managed.amqp_url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=1)
        for name in ("celery", "celery-2"):
            channel.queue_declare(name, durable=True)
            for _ in range(3):
                channel.basic_publish("", name, b"job")
            channel.basic_consume(name, lambda *_: None, consumer_tag=f"worker-of-{name}")
        queues = f"{managed.http_url}/api/queues/%2F?page=1&name=celery"
        eventually_blocking(
            lambda: [x.get("messages_unacknowledged") for x in get(queues)["items"]],
            [1, 1],
            pause_s=0.2,
        )
        yield
        for name in ("celery", "celery-2"):
            channel.queue_delete(name)


def test_the_two_calls_of_keda(managed, busy):
    queues, pattern = f"{managed.http_url}/api/queues/%2F", quote("^celery(-[0-9])?$")
    one = get(f"{queues}/celery")
    many = get(f"{queues}?page=1&use_regex=true&pagination=false&name={pattern}&page_size=100")

    assert (many["page_count"], len(many["items"])) == (1, 2)
    for queue in (one, *many["items"]):
        assert (queue["messages"], queue["messages_ready"]) == (3, 2)
        for name in ("publish_details", "deliver_get_details"):
            assert isinstance(queue["message_stats"][name]["rate"], float)


def test_the_queue_view_of_flower(managed, busy, tmp_path):
    port, api = free_port(), managed.http_url.replace("//", "//guest:guest@")
    command = [sys.executable, "-m", "celery", f"--broker={managed.amqp_url}//", "flower"]
    options = f"--address={LOOPBACK}", f"--port={port}", f"--broker_api={api}/api/"
    variables = {"PYTHONPATH": str(programs.FLOWER), "FLOWER_UNAUTHENTICATED_API": "true"}
    with ExitStack() as stack:
        log = tmp_path / "flower.log"
        wait_for_port(start_server(stack, log, [*command, *options], os.environ | variables), port)
        [queue] = get(f"http://{LOOPBACK}:{port}/api/queues/length")["active_queues"]
        with urlopen(f"http://{LOOPBACK}:{port}/broker", timeout=WAIT_S) as page:
            assert "celery" in page.read().decode().partition("<tbody")[2]

    assert (queue["name"], queue["messages"], queue["consumers"]) == ("celery", 3, 1)


def test_rabbit_hole(managed, busy):
    assert run_tool([str(programs.RABBIT_HOLE), managed.http_url]) == "complete\n"


def test_rabbitmqadmin_2(managed, busy, tmp_path):
    def run(words: str, host: str = "second") -> str:
        place = f"--host={LOOPBACK}", f"--port={urlsplit(managed.http_url).port}", f"--vhost={host}"
        command = [str(programs.RABBITMQADMIN), *place, "--non-interactive", *words.split()]
        return run_tool(command, {"HOME": str(tmp_path)})

    binding = "--source events --destination-type queue --destination jobs --routing-key a.*"
    for words in (
        "vhosts declare --name second --default-queue-type classic",
        "users declare --name bob --password a-long-secret --tags management",
        "declare exchange --name events --type topic",
        'declare queue --name jobs --durable true --arguments {"x-max-length":5}',
        f"declare binding {binding}",
        'policies declare --name ttl --pattern ^j --apply-to queues --definition {"expires":60000}',
        "publish message -e events -k a.b -m first-job",
        "health_check local_alarms",
        "health_check node_is_quorum_critical",
        "health_check protocol_listener --protocol amqp",
        "list nodes",
        "list vhost_limits",
    ):
        run(words)

    assert "first-job" in run("get messages -q jobs -a ack_requeue_true")
    shown = {"vhosts": "second", "users": "bob", "queues": "jobs", "exchanges": "events"}
    for kind, name in (shown | {"bindings": "a.*", "policies": "ttl"}).items():
        assert name in run(f"list {kind}")
    assert "worker-of-celery" in run("list consumers", "/")
    assert LOOPBACK in run("list connections", "/")
    assert "4.2.5" in run("show overview")
    with pytest.raises(ProcessFailed, match="listener"):
        run("health_check port_listener --port 1")
    for words in (
        f"delete binding {binding}",
        "purge queue --name jobs",
        "users delete --name bob",
    ):
        run(words)
    assert "a.*" not in run("list bindings")
    assert "first-job" not in run("get messages -q jobs")
    run("vhosts delete --name second")
    assert "second" not in run("list vhosts")


def test_rabbitmqadmin_in_python(managed, busy, tmp_path):
    def run(words: str) -> str:
        place = f"--host={LOOPBACK}", f"--port={urlsplit(managed.http_url).port}"
        command = [sys.executable, str(programs.OLD_RABBITMQADMIN), *place, "--format=tsv"]
        return run_tool([*command, *words.split()], {"HOME": str(tmp_path)})

    run("declare exchange name=old type=fanout")
    run("declare queue name=old durable=true")
    run("declare binding source=old destination=old")

    assert "Message published" in run("publish exchange=old routing_key= payload=old-job")
    assert "old-job" in run("get queue=old ackmode=ack_requeue_false")
    assert "celery\t3\t1\n" in run("list queues name messages messages_unacknowledged")
    for kind in ("connections", "consumers", "exchanges", "bindings", "nodes", "vhosts"):
        assert "No items" not in run(f"list {kind}")
    assert "4.2.5" in run("show overview")
    run("delete queue name=old")
    run("delete exchange name=old")
    assert "old" not in run("list exchanges name")
