"""The files through which a measurement directs its clients. `Load.java` uses them too."""

import mmap
from array import array
from enum import IntEnum
from pathlib import Path


class Counter(IntEnum):
    """The index of a 64-bit number in the file of counters."""

    PHASE = 0
    CONFIRMED = 1
    CONSUMED = 2
    PRODUCER = 3
    """The producers' `State`."""
    CONSUMER = 4


class Phase(IntEnum):
    WARMING = 0
    MEASURING = 1
    STOPPING = 2
    """The producers wait for their last confirmations."""
    ENDED = 3


class State(IntEnum):
    STARTING = 0
    READY = 1
    DONE = 2
    """The role has written its latencies."""
    FAILED = 3


def open_counters(path: Path) -> memoryview:
    """Map the shared counters, which start at 0 if the file is new."""
    with path.open("a+b") as file:
        file.truncate(8 * len(Counter))
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("q")


def write_latencies(counters: Path, role: str, latencies_ns: array[int]) -> None:
    counters.with_suffix(f".{role}").write_bytes(latencies_ns.tobytes())


def read_latencies_ns(counters: Path, role: str) -> array[int]:
    return array("q", counters.with_suffix(f".{role}").read_bytes())
