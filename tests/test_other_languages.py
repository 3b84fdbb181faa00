"""The cookbook's curl, Go and Node programs, run as they are written against real processes."""

import asyncio
import os
import re
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from magnetar.sync import Client
from server.local.process_cluster import ProcessCluster
from tests.documented_programs import REPOSITORY
from tests.programs import needs

TOPIC = "greetings"
pytestmark = [pytest.mark.extended, pytest.mark.timeout(900)]


def blocks(page: str, language: str) -> list[str]:
    text = (REPOSITORY / "docs/cookbook" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.S | re.M)


def shell(script: str, folder: Path) -> str:
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", script],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=600,
        env={**os.environ, "PROTO": str(REPOSITORY / "proto"), "no_proxy": "127.0.0.1"},
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def prepare(language: str, folder: Path) -> str:
    """Build the program, and return the commands that run it."""
    if language == "curl":
        return "".join(blocks("http.md", "sh"))
    index, kind, file = {"Go": (0, "go", "main.go"), "Node": (1, "js", "main.mjs")}[language]
    [source] = blocks("grpc.md", kind)
    assert len(source.splitlines()) < 50
    (folder / file).write_text(source)
    *setup, command = blocks("grpc.md", "sh")[index].splitlines()
    shell("\n".join(setup), folder)
    return command


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("cluster"), brokers=3) as cluster:
        yield cluster


@pytest.mark.parametrize(
    "language",
    [
        pytest.param("curl", marks=needs("curl", "jq")),
        pytest.param("Go", marks=needs("go", "protoc")),
        pytest.param("Node", marks=needs("node", "npm")),
    ],
)
def test_a_program_exchanges_messages_with_the_sdk_although_the_owner_is_killed(
    language, cluster, tmp_path
):
    (folder := tmp_path / "program").mkdir()
    command = prepare(language, folder)
    with ExitStack() as cleanup, Client(cluster.service_url) as client:
        admin = cleanup.enter_context(Client(cluster.service_url)).admin
        cleanup.callback(admin.topics.delete, TOPIC, force=True)
        consumer, producer = client.subscribe(TOPIC, "python"), client.create_producer(TOPIC)
        owner = asyncio.run(cluster.owner_of(TOPIC))
        other = next(name for name in cluster.broker_names if name != owner)
        command = command.replace(":6650", f":{cluster.ports[other]}")
        command = command.replace(":8080", f":{cluster.admin_ports[other]}")

        for text in ("before the kill", "after the kill"):
            producer.send(text.encode())
            assert asyncio.run(cluster.owner_of(TOPIC)) == owner
            if text == "after the kill":
                cluster.kill(owner)
                cleanup.callback(cluster.restart, owner)

            printed = shell(command, folder)

            assert printed.count("the kill") == printed.count(text) == 1
            assert client.admin.subscriptions.stats(TOPIC, language.lower()).backlog_messages == 0
            received = []
            while f"hello from {language}".encode() not in received:
                consumer.acknowledge(message := consumer.receive(60_000))
                received.append(message.data)
        assert language != "curl" or printed.count('"duplicate":true') == 2


@needs("protoc")
def test_every_schema_compiles_with_stock_protoc(tmp_path):
    shell('protoc -I "$PROTO" --cpp_out=. --java_out=. "$PROTO"/magnetar/wire/*.proto', tmp_path)

    assert len([*tmp_path.rglob("*.pb.h")]) == 3
