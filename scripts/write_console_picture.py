"""Renew the pictures of the README and the manual: run the playground, and take screenshots.

This needs `chromedriver`.
"""

import argparse
import asyncio
import re
import sys
from asyncio.subprocess import PIPE
from contextlib import suppress
from pathlib import Path

from demo.playground import ORDERS
from server.local.commands import ROOT
from tests.browser import chromium

WIDTH = 1366
CHART_MINUTES = 5
PICTURES = {
    "console.png": (f"?minutes={CHART_MINUTES}", "#charts"),
    "operating/storage.png": (f"storage?topic={ORDERS}", ".scroll"),
}
"""The page of each picture, and the last element that it shows."""
MIN_HEIGHT = 800
BOTTOM = "return Math.ceil(document.querySelector(arguments[0]).getBoundingClientRect().bottom)"


async def pictures_after(seconds: float) -> dict[str, bytes]:
    pictures = {}
    playground = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "demo.playground", cwd=ROOT, stdout=PIPE
    )
    try:
        guide = await playground.stdout.readuntil(b"Ctrl-C")
        (console,) = re.findall(r"The console is at (\S+)", guide.decode())
        await asyncio.sleep(seconds)
        async with chromium() as browser:
            await browser.devtools("Emulation.setScrollbarsHidden", hidden=True)
            for name, (page, element) in PICTURES.items():
                await browser.look(WIDTH, MIN_HEIGHT, "light")
                await browser.open(f"{console}/{page}")
                height = max(await browser.run(BOTTOM, element) + 20, MIN_HEIGHT)
                await browser.look(WIDTH, height, "light")
                pictures[name] = await browser.screenshot()
        return pictures
    finally:
        with suppress(ProcessLookupError):
            playground.terminate()
        await playground.communicate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--folder", type=Path, default=ROOT / "docs")
    parser.add_argument(
        "--seconds",
        type=float,
        default=60 * CHART_MINUTES + 30,
        help="how long the playground runs first; by default, until its start has left the charts",
    )
    arguments = parser.parse_args()
    for name, picture in asyncio.run(pictures_after(arguments.seconds)).items():
        path = arguments.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(picture)


if __name__ == "__main__":
    main()
