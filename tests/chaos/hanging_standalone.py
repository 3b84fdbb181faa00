"""A standalone server whose event loop blocks from SIGUSR1 until a line arrives on stdin.

Its other threads keep running, so the transport still responds to pings.

    python -m tests.chaos.hanging_standalone DATA PORT
"""

import asyncio
import signal
import sys
from pathlib import Path

from magnetar.runtime.network import Address
from server.parts import Standalone, serve_standalone


async def main(data: str, port: str) -> None:
    signal.signal(signal.SIGUSR1, lambda *_: sys.stdin.readline())
    settings = Standalone(Path(data), Address("127.0.0.1", int(port)), Address("127.0.0.1", 0))
    async with serve_standalone(settings) as announcement:
        print(announcement.splitlines()[-1], flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
