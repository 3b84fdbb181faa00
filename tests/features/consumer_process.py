"""A consumer in its own process, which is killed with SIGKILL and so gives no messages back.

The program receives `--count` numbered messages, prints each number, and acknowledges all but the
multiples of `--spare`. Then it waits until it is killed.
"""

import argparse
import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from magnetar import Client, ConsumerType, InitialPosition
from server.local.commands import tree_environment
from server.local.processes import Child, start
from tests.features.cluster import FeatureCluster
from tests.support.waiting import eventually

TAKEN, DURABLE = "taken ", "all durable"
STARTED_S = 60.0


class ConsumerProcess:
    """Reads the output of a consumer process, also after the process has ended."""

    def __init__(self, child: Child) -> None:
        self._child = child

    def _lines(self) -> list[str]:
        """Return the complete lines of the output."""
        return self._child.log.read_text().split("\n")[:-1]

    def taken(self) -> list[int]:
        """Return the received numbers in order. Each is printed before it is acknowledged."""
        return [int(line.removeprefix(TAKEN)) for line in self._lines() if line.startswith(TAKEN)]

    async def until_taken(self, count: int) -> None:
        """Wait until the consumer has received `count` messages, and fail if it exits."""
        await eventually(
            lambda: self._require_alive_unless(len(self.taken()) >= count), timeout_s=STARTED_S
        )

    async def until_durable(self) -> None:
        """Wait until all acknowledgements are durable, and fail if the consumer exits."""
        await eventually(lambda: self._require_alive_unless(DURABLE in self._lines()))

    def _require_alive_unless(self, enough: bool) -> bool:
        assert enough or self._child.alive, f"the consumer ended: {self._child.log_end()}"
        return enough


@contextmanager
def consumer_process(
    cluster: FeatureCluster, topic: str, log: Path, count: int, spare: int = 0
) -> Iterator[ConsumerProcess]:
    """Run a consumer of the shared subscription `s`. With `spare` 0 it acknowledges everything."""
    command = [
        sys.executable, "-m", __name__, cluster.service_url, topic,
        "--count", str(count), "--spare", str(spare),
    ]  # fmt: skip
    child = start("consumer", command, log, tree_environment())
    try:
        yield ConsumerProcess(child)
    finally:
        child.kill()


async def _consume(url: str, topic: str, count: int, spare: int) -> None:
    async with Client(url, operation_timeout_seconds=60) as client:
        consumer = await client.subscribe(
            topic, "s", consumer_type=ConsumerType.Shared, initial_position=InitialPosition.Earliest
        )
        acknowledged = []
        for _ in range(count):
            message = await consumer.receive()
            number = int(message.data)
            print(f"{TAKEN}{number}", flush=True)
            if not spare or number % spare:
                acknowledged.append(consumer.acknowledge(message))
        for one in acknowledged:
            await one
        print(DURABLE, flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url")
    parser.add_argument("topic")
    parser.add_argument("--count", type=int, required=True)
    parser.add_argument("--spare", type=int, required=True)
    options = parser.parse_args()
    asyncio.run(_consume(options.url, options.topic, options.count, options.spare))
