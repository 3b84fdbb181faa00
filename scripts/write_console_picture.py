"""Renew the README's picture: run the playground, and take a screenshot of the console's overview.

This needs `chromedriver`.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import sys
from asyncio.subprocess import PIPE
from contextlib import suppress
from pathlib import Path

from server.local.commands import ROOT
from tests.browser import chromium

WIDTH = 1280
CHART_MINUTES = 5
BOTTOM_OF_CHARTS = "return Math.ceil(charts.getBoundingClientRect().bottom) + 20"


async def picture_after(seconds: float) -> bytes:
    playground = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "demo.playground", cwd=ROOT, stdout=PIPE
    )
    try:
        guide = await playground.stdout.readuntil(b"Ctrl-C")
        (console,) = re.findall(r"The console is at (\S+)", guide.decode())
        await asyncio.sleep(seconds)
        async with chromium() as browser:
            await browser.devtools("Emulation.setScrollbarsHidden", hidden=True)
            await browser.look(WIDTH, 900, "light")
            await browser.open(f"{console}/?minutes={CHART_MINUTES}")
            await browser.look(WIDTH, await browser.run(BOTTOM_OF_CHARTS), "light")
            return await browser.screenshot()
    finally:
        with suppress(ProcessLookupError):
            playground.terminate()
        await playground.communicate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--output", type=Path, default=ROOT / "docs" / "console.png")
    parser.add_argument(
        "--seconds",
        type=float,
        default=60 * CHART_MINUTES + 30,
        help="how long the playground runs first; by default, until its start has left the charts",
    )
    arguments = parser.parse_args()
    arguments.output.write_bytes(asyncio.run(picture_after(arguments.seconds)))


if __name__ == "__main__":
    main()
