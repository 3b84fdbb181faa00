"""A long link in a process of its own, which a benchmark can freeze with a signal.

Run it as `python -m bench.slow_link PORT TARGET_PORT ROUND_TRIP_MS`.
"""

import asyncio
import sys

import uvloop

from tests.support.long_link import LongLink


async def serve(port: int, target_port: int, round_trip_ms: int) -> None:
    async with LongLink(round_trip_s=round_trip_ms / 1000).port_to(target_port, port=port):
        print("ready", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    uvloop.run(serve(*map(int, sys.argv[1:])))
