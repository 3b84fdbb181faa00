"""kafka-acls.sh manages ACLs, and Kafka Streams runs with those that Kafka's docs give it."""

import asyncio
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka.admin import NewTopic

from bench.peers.servers.java import java
from tests.broker.access.conftest import made
from tests.broker.protocols.kafka.confluent_calls import call, config
from tests.broker.protocols.kafka.secured import SALES, node, password
from tests.interop.kafka_clients.failures import Traffic
from tests.interop.kafka_clients.programs import tool_jars
from tests.interop.kafka_clients.streams import lines, start_streams

__all__ = ["made", "node"]

PREFIXED = "--resource-pattern-type prefixed"


def login(folder: Path, role: str) -> str:
    (file := folder / f"{role}.properties").write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
        "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required"
        f' username="{SALES}/{role}" password="{password(role)}";\n'
    )
    return str(file)


@pytest.mark.timeout(600)
async def test_streams_runs_with_the_acls_that_the_tool_creates(node, tmp_path):
    servers = str(node.kafka_address)

    def acls(options: str) -> str:
        tool = java(tmp_path, tool_jars(), "128m", "-XX:TieredStopAtLevel=1")
        tool += ["org.apache.kafka.tools.AclCommand", "--bootstrap-server", servers]
        tool += ["--command-config", login(tmp_path, "boss"), *options.split()]
        return subprocess.check_output(tool, text=True, timeout=120)

    def work() -> None:
        for rights in (
            "--operation Read --topic lines",
            "--producer --topic counts",
            f"--operation All {PREFIXED} --topic word-count --group word-count"
            " --transactional-id word-count",
        ):
            acls(f"--add --allow-principal User:streams {rights}")
        with ExitStack() as stack:
            log, settings = tmp_path / "streams.log", login(tmp_path, "streams")
            application = start_streams(stack, log, "WordCount.java", servers, settings)
            Traffic(stack, config(node, "boss"), lines(), "counts").wait_for_progress(application)
        acls("--remove --force --topic counts")
        listed = acls("--list")
        assert "name=word-count, patternType=PREFIXED" in listed and "name=counts" not in listed

    await call(node, "boss", "create_topics", [NewTopic(one, 1) for one in ("lines", "counts")])
    await asyncio.to_thread(work)
