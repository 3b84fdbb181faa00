"""Pulsar's own admin client, which `pulsar-admin` is made of, administers a broker."""

import asyncio
from pathlib import Path

import pytest

from magnetar import Client
from tests.broker.protocols.http.rest.world import rest
from tests.interop.pulsar_clients.programs import ADMIN_CLIENTS, Release
from tests.memory_objects import MemoryObjects

CALLS = Path(__file__).parent / "admin" / "Calls.java"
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


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", ADMIN_CLIENTS.values(), ids=ADMIN_CLIENTS)
async def test_its_calls_are_served(release: Release) -> None:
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
            release.class_path(),
            str(CALLS),
            call.base,
            "persistent://public/default/used",
        )
    assert [text for text in EXPECTED if f" {text}\n" not in told] == []
