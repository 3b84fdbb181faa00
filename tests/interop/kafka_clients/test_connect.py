"""A distributed worker of Kafka Connect runs with the ACLs that Kafka's docs give it."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from bench.peers.servers import start_server
from bench.peers.servers.java import java
from demo.ports import LOOPBACK, free_port
from tests.broker.access.conftest import made
from tests.broker.access.guarded import client
from tests.broker.protocols.kafka.test_acls import acl, call
from tests.broker.protocols.kafka.test_security import SALES, node
from tests.interop.kafka_clients.programs import connect_jars
from tests.interop.kafka_clients.test_scram import MODULE

__all__ = ["made", "node"]

WAIT_S = 150
PACKAGE = "org.apache.kafka.connect"
STORAGES = ("config", "offset", "status")
RIGHTS = [
    ("READ", "GROUP", "workers"),
    *((x, "TOPIC", f"connect-{one}") for one in STORAGES for x in ("READ", "WRITE", "CREATE")),
    *((x, "TOPIC", "numbers") for x in ("WRITE", "CREATE", "READ")),
    ("READ", "GROUP", "connect-sink"),
]
EXACTLY_ONCE_RIGHTS = [
    (x, "TRANSACTIONAL_ID", one)
    for one in ("connect-cluster-workers", "workers-source-0")
    for x in ("WRITE", "DESCRIBE")
]


def worker_command(folder: Path, servers: str, port: int, exactly_once: bool) -> list[str]:
    """Compile the connectors, and write the worker's settings."""
    source = Path(__file__).with_name("Numbers.java")
    subprocess.run(["javac", "-cp", connect_jars(), "-d", folder / "classes", source], check=True)
    (services := folder / "classes" / "META-INF" / "services").mkdir(parents=True)
    for kind in ("Source", "Sink"):
        (services / f"{PACKAGE}.{kind.lower()}.{kind}Connector").write_text(f"Numbers${kind}\n")
    login = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.jaas.config": f'{MODULE} required username="{SALES}/connect" password="sesame";',
    }
    settings = {
        "bootstrap.servers": servers,
        "group.id": "workers",
        "listeners": f"http://{LOOPBACK}:{port}",
        "plugin.discovery": "service_load",
        "offset.flush.interval.ms": 500,
        "scheduled.rebalance.max.delay.ms": 0,
        "consumer.isolation.level": "read_committed",
        "exactly.once.source.support": "enabled" if exactly_once else "disabled",
        **{f"{x}.converter": f"{PACKAGE}.storage.StringConverter" for x in ("key", "value")},
        **{f"{one}.storage.topic": f"connect-{one}" for one in STORAGES},
        **{x + k: v for x in ("", "producer.", "consumer.", "admin.") for k, v in login.items()},
    }
    (file := folder / "worker.properties").write_text(
        "".join(f"{key}={value}\n" for key, value in settings.items())
    )
    command = java(folder, f"{connect_jars()}:{folder}/classes", "256m", "-XX:TieredStopAtLevel=1")
    return [*command, f"{PACKAGE}.cli.ConnectDistributed", str(file)]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("exactly_once", [False, True])
async def test_a_source_and_a_sink_run_and_resume(node, tmp_path, exactly_once):
    port, output = free_port(), tmp_path / "output"
    output.touch()
    connectors = {
        "source": {
            "connector.class": "Numbers$Source",
            "topic": "numbers",
            "topic.creation.default.partitions": "1",
            "topic.creation.default.replication.factor": "-1",
        },
        "sink": {"connector.class": "Numbers$Sink", "topics": "numbers", "file": str(output)},
    }

    def rest(path: str, body: dict | None = None):
        """Return the response, or None while the worker is not ready."""
        url = f"http://{LOOPBACK}:{port}/connectors/{path}"
        content, headers = body and json.dumps(body).encode(), {"Content-Type": "application/json"}
        request = Request(url, content, headers, method="PUT" if body else "GET")
        with suppress(OSError), urlopen(request, timeout=30) as response:
            return json.load(response)

    def until(worker, condition) -> None:
        deadline_s = time.monotonic() + WAIT_S
        while not condition():
            assert time.monotonic() < deadline_s, worker.log_end(6_000)
            assert worker.alive or condition(), worker.log_end(6_000)
            time.sleep(0.2)

    def numbers() -> list[int]:
        return [*map(int, output.read_text().split("\n")[:-1])]

    def work() -> None:
        command = worker_command(tmp_path, str(node.kafka_address), port, exactly_once)
        with ExitStack() as stack:
            worker = start_server(stack, tmp_path / "first.log", command)
            for name, settings in connectors.items():
                until(worker, lambda x=name, y=settings: rest(f"{x}/config", y))
            until(worker, lambda: len(numbers()) > 40)
            until(worker, lambda: (rest("source/offsets") or {}).get("offsets"))
            worker.signal(signal.SIGTERM)
            until(worker, lambda: not worker.alive)
            before = max(numbers())
            worker = start_server(stack, tmp_path / "second.log", command)
            until(worker, lambda: max(numbers()) > before + 100)
            for name in connectors:
                assert [one["state"] for one in rest(f"{name}/status")["tasks"]] == ["RUNNING"]

    async with client(node, "boss") as boss:
        await boss.admin.users.create("connect", "sesame", tenant="shop")
    rights = RIGHTS + EXACTLY_ONCE_RIGHTS * exactly_once
    await call(node, "boss", "create_acls", [acl("connect", *one) for one in rights])

    await asyncio.to_thread(work)

    found = numbers()
    assert {*found} == {*range(1, max(found) + 1)}
    assert found.count(1) == 1, "the source or the sink lost its offset"
