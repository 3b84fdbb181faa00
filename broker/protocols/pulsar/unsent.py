"""Keeps the single messages of a split batch until their consumer has permits for them.

Dispatch may exceed the permits by one entry, which Pulsar would send as one command. Go's client
has room for one command per permit. With more, it stops reading its connection, so that a program
that waits for any response never receives again.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

MAX_BYTES: Final = 16 << 20
"""The limit per connection. Beyond it, messages are sent without permits."""


class Command(NamedTuple):
    """A delivery, for which the client will return `messages` permits."""

    frame: bytes
    batch: bytes | memoryview
    messages: int
    needs_permit: bool

    @property
    def size_bytes(self) -> int:
        return len(self.frame) + len(self.batch)


@dataclass(slots=True)
class UnsentTotal:
    """The size of one connection's unsent commands."""

    size_bytes: int = 0


class Unsent:
    """One consumer's unsent commands, in their order."""

    def __init__(self, write: Callable[[bytes | memoryview], None], total: UnsentTotal) -> None:
        self._write = write
        self._total = total
        self._commands: deque[Command] = deque()
        self.messages = 0

    def add(self, command: Command) -> None:
        self._commands.append(command)
        self.messages += command.messages
        self._total.size_bytes += command.size_bytes

    def send(self, permits: int) -> None:
        """Send what the client has room for. `permits` is what remains after all commands."""
        while self._commands:
            must_wait = self._commands[0].needs_permit and permits + self.messages <= 0
            if must_wait and self._total.size_bytes <= MAX_BYTES:
                return
            command = self._pop()
            self._write(command.frame)
            self._write(command.batch)

    def clear(self) -> int:
        """Drop all commands, and return the number of their messages."""
        return sum(self._pop().messages for _ in range(len(self._commands)))

    def _pop(self) -> Command:
        command = self._commands.popleft()
        self.messages -= command.messages
        self._total.size_bytes -= command.size_bytes
        return command
