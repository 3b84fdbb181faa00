"""The clients' operations and their results.

All clients of a site append to one JSON lines file.
"""

import hashlib
import json
import time
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

KEYS: Final = 7


class Kind(StrEnum):
    STARTED = "started"
    SENT = "sent"
    CONFIRMED = "confirmed"
    REFUSED = "refused"
    RECEIVED = "received"
    ACKNOWLEDGED = "acknowledged"
    STORED = "stored"
    """The reader found the message at the end of the run."""
    ERROR = "error"


class Event(NamedTuple):
    at_s: float
    """The time on the machine's monotonic clock."""
    kind: Kind
    topic: str = ""
    message: str = ""
    """The message's name `PRODUCER NUMBER`, which is unique in the topic."""
    place: tuple[int, ...] = ()
    """Ledger, entry and index in the batch."""
    subscription: str = ""
    consumer: str = ""
    text: str = ""


def payload_of(message: str) -> bytes:
    return f"{message}|{hashlib.sha256(message.encode()).hexdigest()}".encode()


def message_in(payload: bytes) -> str:
    """Return the name of the message. A damaged payload gives a name that was never sent."""
    message = payload.partition(b"|")[0].decode(errors="replace")
    return message if payload == payload_of(message) else f"damaged-{payload.hex()} 0"


def place_of(message_id) -> tuple[int, ...]:
    return (message_id.ledger_id, message_id.entry_id, message_id.batch_index)


class History:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._file = path.open("a+b", buffering=0)
        self._events: list[Event] = []
        self._read_bytes = 0

    def record(self, kind: Kind, *fields, **named) -> None:
        event = Event(round(time.monotonic(), 6), kind, *fields, **named)
        self._file.write(f"{json.dumps(event)}\n".encode())

    def events(self) -> list[Event]:
        """Return the events of all clients so far."""
        self._file.seek(self._read_bytes)
        for line in self._file.read().split(b"\n")[:-1]:
            self._read_bytes += len(line) + 1
            at_s, kind, topic, message, place, *rest = json.loads(line)
            self._events.append(Event(at_s, Kind(kind), topic, message, tuple(place), *rest))
        return self._events

    def close(self) -> None:
        self._file.close()
