"""The interface through which a client inside a broker calls that broker without gRPC."""

from collections.abc import Collection
from typing import Protocol

Metadata = tuple[tuple[str, str], ...]


class StreamingCall(Protocol):
    """The methods of a gRPC call that `Stream` uses."""

    async def read(self) -> bytes | None:
        """Wait for the next frame, or return None once the call has ended."""

    async def write(self, frame: bytes) -> None:
        """Send a frame. Raises `asyncio.InvalidStateError` once the call has ended."""

    def done(self) -> bool: ...

    def cancel(self) -> None: ...


class OwnBroker(Protocol):
    """Takes the frames and headers that gRPC would carry, and runs the same handlers."""

    @property
    def addresses(self) -> Collection[str]:
        """All addresses that lead to this broker."""

    async def call(self, method: str, frame: bytes, metadata: Metadata) -> bytes:
        """Make the unary call Receive or Settle, in the caller's task."""

    def start_multiplex(self, metadata: Metadata) -> StreamingCall: ...
