"""Two brokers of which a client on another machine reaches one, by one forwarded port."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.programs import find, skip_for
from tests.server.processes import magnetar, process, wait_until_ready

FORWARDED = "10.99.0.1:17000"
LIMIT_S = 120
FORWARD = """
import asyncio

async def pipe(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
        await writer.drain()
    writer.close()

async def forward(reader, writer):
    there_reader, there_writer = await asyncio.open_connection("127.0.0.1", 6650)
    await asyncio.gather(
        pipe(reader, there_writer), pipe(there_reader, writer), return_exceptions=True)

async def main():
    server = await asyncio.start_server(forward, "10.99.0.1", 17000)
    print("ready on 17000", file=__import__("sys").stderr, flush=True)
    await server.serve_forever()

asyncio.run(main())
"""
CLIENT = """
import asyncio, sys, magnetar

async def main():
    async with magnetar.Client("magnetar://" + sys.argv[1]) as client:
        for number in range(8):
            topic = f"t{number}"
            consumer = await client.subscribe(topic, "s")
            await (await client.create_producer(topic)).send(b"x")
            assert (await consumer.receive(20_000)).data == b"x"
            print((await client.admin.topics.stats(topic)).owner)

asyncio.run(main())
"""


@pytest.fixture
def machines() -> Iterator[tuple[str, str]]:
    """Two network namespaces with a cable between them."""
    if os.geteuid() != 0:
        pytest.skip("needs root, to make two network namespaces")
    if not find("ip"):
        skip_for("ip")
    names = f"mags{os.getpid()}", f"magc{os.getpid()}"
    with ExitStack() as stack:
        for name in names:
            if subprocess.run(["ip", "netns", "add", name], check=False).returncode:
                pytest.skip("this machine makes no network namespaces")
            stack.callback(subprocess.run, ["ip", "netns", "del", name], check=True)
        subprocess.run(
            [
                "ip",
                "link",
                "add",
                "cable",
                "netns",
                names[0],
                "type",
                "veth",
                "peer",
                "name",
                "cable",
                "netns",
                names[1],
            ],
            check=True,
        )
        for name, address in zip(names, ("10.99.0.1/24", "10.99.0.2/24"), strict=True):
            for order in (
                ("addr", "add", address, "dev", "cable"),
                ("link", "set", "lo", "up"),
                ("link", "set", "cable", "up"),
            ):
                subprocess.run(["ip", "-n", name, *order], check=True)
        yield names


@pytest.mark.slow
def test_one_forwarded_port_is_enough_for_all_brokers(
    machines: tuple[str, str], tmp_path: Path
) -> None:
    there, here = (("ip", "netns", "exec", name) for name in machines)
    metadata = ("--metadata", "served://127.0.0.1:2180")
    with ExitStack() as stack:

        def start(*command: str) -> None:
            wait_until_ready(stack.enter_context(process(*there, *command)))

        start(*magnetar("metadata", "--data", str(tmp_path / "metadata")))
        subprocess.run(
            [
                *there,
                *magnetar(
                    "cluster",
                    "init",
                    *metadata,
                    "--policy",
                    "ensemble_size=1",
                    "--policy",
                    "write_quorum=1",
                    "--policy",
                    "ack_quorum=1",
                ),
            ],
            check=True,
            timeout=LIMIT_S,
        )
        start(*magnetar("bookie", *metadata, "--data", str(tmp_path / "bookie")))
        for number in (0, 1):
            start(
                *magnetar(
                    "broker",
                    *metadata,
                    "--id",
                    f"b{number}",
                    "--port",
                    str(6650 + number),
                    "--http-port",
                    "0",
                )
            )
        start(sys.executable, "-c", FORWARD)
        # Who reaches both brokers spreads the topics over them.
        for client, address in ((there, "127.0.0.1:6650"), (here, FORWARDED)):
            done = subprocess.run(
                [*client, sys.executable, "-c", CLIENT, address],
                capture_output=True,
                text=True,
                timeout=LIMIT_S,
                check=False,
            )
            assert done.returncode == 0, done.stderr
            assert set(done.stdout.split()) == {"b0", "b1"}
