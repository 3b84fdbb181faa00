"""Pulsar's own admin client, which `pulsar-admin` is made of, administers a broker."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from magnetar import Client
from tests.broker.protocols.http.rest.world import rest
from tests.memory_objects import MemoryObjects
from tests.programs import needs

JAVA = Path(__file__).parent / "java"
EXPECTED = (
    "retention: RetentionPolicies{retentionTimeInMinutes=60, retentionSizeInMB=100}",
    "no retention: null",
    "ttl: 60",
    "stats: 3",
    "peek: two",
    "message properties: {n=one}",
    "message by id: three",
    "properties: {a=b}",
    "partitioned topics: [persistent://java/space/parted]",
    "publish rate: 1000",
    "same dispatch rate: true",
    "copied rate: true",
    "copied permissions: {app=[produce]}",
    "inherited producers: 10",
    "names of subscriptions: [a b/c, late, s]",
    "odd topic: persistent://public/default/a+b:c",
    "internal stats of partitions: 3",
    "offload threshold: 5",
    "applied offload seconds: 6",
    "offload lag: 7",
    "offload status: NOT_RUN",
    "gone: tenant java does not exist; create it, or correct the name",
)


async def _run(*command: str) -> str:
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    told = (await process.communicate())[0].decode()
    assert process.returncode == 0, told
    return told


@pytest.mark.slow
@pytest.mark.timeout(600)
@needs("mvn", "java")
async def test_its_calls_are_served(tmp_path: Path) -> None:
    libraries = tmp_path / "libraries"
    await _run(
        "mvn",
        "--batch-mode",
        "--quiet",
        "--file",
        str(JAVA / "pom.xml"),
        "dependency:build-classpath",
        f"-Dmdep.outputFile={libraries}",
    )
    async with (
        rest(object_store=MemoryObjects()) as call,
        Client(f"magnetar://{call.node.address}") as client,
    ):
        await (await client.subscribe("used", "s")).close()
        producer = await client.create_producer("used")
        for text in ("one", "two", "three"):
            await producer.send(text.encode(), properties={"n": text})
        told = await _run(
            "java",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            libraries.read_text().strip(),
            str(JAVA / "Calls.java"),
            call.base,
            "persistent://public/default/used",
        )
    assert [text for text in EXPECTED if f" {text}\n" not in told] == []
