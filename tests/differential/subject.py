"""What the differential test needs to know about one system."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from magnetar.runtime.network import Address
from tests.sim.mutant_catalog import Change, Mutant

WAITING = "waiting"
"""The workload of a mutant that only the seeds which wait for retention or a timer can find."""

Step = dict[str, Any]
"""The name of an action under "do", and its arguments, as JSON. It can run in any state."""
Observation = Any
"""What a client saw in a step, as JSON, without ids and times that differ in each run."""
NOTES = "notes"
"""A key in an observation that is not compared. It lists circumstances, for `accepted.toml`."""


def mutant(name: str, defect: str, file: str, old: str, new: str, workload: str = "") -> Mutant:
    return Mutant(name, defect, (Change(file, old, new),), workload)


@dataclass(frozen=True)
class Server:
    """A running server, and the credentials of its superuser."""

    address: Address
    user: str
    password: str
    is_reference: bool = False
    now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000
    let_pass: Callable[[float], Awaitable[None]] = asyncio.sleep
    """Returns when the server's clock has advanced by this many seconds."""
    http_port: int = 0
    hints: Sequence[Observation] = ()
    """What the other server showed in the same steps. See `Subject.needs_hints`."""


@dataclass(frozen=True)
class Subject:
    """The test beside one system. Its folder has `accepted.toml` and `recorded/`."""

    name: str
    folder: Path
    reference: Callable[[Path], AbstractContextManager[Server]]
    """Runs the other system, with its data in a folder."""
    magnetar: Callable[[Path, Path], AbstractContextManager[Server]]
    """Runs Magnetar with its data in a folder, from a source tree."""
    steps_of: Callable[[int], list[Step]]
    waits: Callable[[Step], bool]
    """Returns whether a step waits for retention, or another timer."""
    run: Callable[[Server, Sequence[Step]], Awaitable[list[Observation]]]
    """Runs steps under names of their own, so that several runs can share a server."""
    mutants: Sequence[Mutant]
    needs_hints: bool = False
    """Whether a client cannot tell when all effects of a step have arrived.

    A run then waits longer for as long as it sees something else than the other server showed.
    """
