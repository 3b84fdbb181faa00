"""Log collection: many machines send their lines to one topic, and a consumer gets only errors.

The log level is the message's tag. The broker filters by tag, so other lines are never sent to the
consumer. Without an argument, the program ships a sample log.
"""

import asyncio
import sys
import tempfile
from pathlib import Path

from magnetar import Client, CompressionType

TOPIC = "logs"
LEVELS = ("INFO", "INFO", "INFO", "WARN", "ERROR")
LINES = 1_000


def sample_log() -> Path:
    """Write a sample log of 1,000 lines, 200 of them errors, and return its path."""
    file = Path(tempfile.mkdtemp()) / "service.log"
    file.write_text(
        "".join(f"{LEVELS[number % len(LEVELS)]} request {number}\n" for number in range(LINES))
    )
    return file


async def ship(client: Client, file: Path) -> int:
    """Send each line with its level as the tag, and return the number of lines."""
    async with await client.create_producer(
        TOPIC, compression_type=CompressionType.ZSTD
    ) as producer:
        count = 0
        for line in file.read_text().splitlines():
            await producer.ready()
            producer.send(line.encode(), {"host": "web-1"}, tag=line.partition(" ")[0])
            count += 1
        await producer.flush()
    return count


async def main(file: Path) -> None:
    async with Client() as client:
        alerts = await client.subscribe(TOPIC, "alerts", tags="ERROR")
        print(f"{await ship(client, file)} lines shipped")

        errors = 0
        while errors < LINES // len(LEVELS):
            for message in await alerts.receive_many(timeout_millis=10_000):
                errors += 1
                alerts.acknowledge(message)
        print(f"{errors} errors seen, and nothing else")


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]) if len(sys.argv) > 1 else sample_log()))
