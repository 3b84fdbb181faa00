"""A wall clock that jumps, through libfaketime. The monotonic clock stays true."""

import re
import time
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Final

from tests.chaos.faults.signals import restart
from tests.chaos.forms.local.node import LocalNode, importing
from tests.chaos.forms.processes import libfaketime
from tests.chaos.probes import page
from tests.chaos.site import Site
from tests.chaos.waiting import require_eventually

WRONG_CLOCK: Final = "wrong clock"
TOLERANCE_S: Final = 60


async def restart_with_own_clock(site: Site, node: LocalNode) -> None:
    _write(node, 0)
    node.environment = {
        "LD_PRELOAD": str(libfaketime()),
        "FAKETIME_TIMESTAMP_FILE": str(node.folder / "clock"),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        "NO_FAKE_STAT": "1",
        "PYTHONPATH": f"{importing(node.tree)['PYTHONPATH']}:{Path(__file__).parent}",
    }
    await restart(site, node)
    node.environment = {}


async def set_clock(node: LocalNode, offset_s: int) -> None:
    """Shift the node's wall clock, and wait until its HTTP responses show the new time."""

    async def has_jumped() -> bool:
        date = re.search(r"^Date: (.*)$", await page(node, "/readyz"), re.M)
        return (
            bool(date)
            and abs(parsedate_to_datetime(date[1]).timestamp() - time.time() - offset_s)
            < TOLERANCE_S
        )

    _write(node, offset_s)
    await require_eventually(f"the clock of {node.name} is off by {offset_s} s", has_jumped)


def _write(node: LocalNode, offset_s: int) -> None:
    draft = node.folder / "clock.new"
    draft.write_text(f"{offset_s:+}")
    draft.replace(node.folder / "clock")
