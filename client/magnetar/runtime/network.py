"""Framed links as a seam: TCP in production, a simulated network in the simulator.

A frame is a body of bytes, delivered whole and in order or not at all; a lost link is told
once, through `on_closed`. On TCP a frame is a big-endian u32 length and the body.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

Buffer = bytes | bytearray | memoryview


@dataclass(frozen=True, slots=True)
class Address:
    """Where a process listens."""

    host: str
    port: int

    def __str__(self) -> str:
        """`host:port`, an IPv6 address in brackets: as URLs, options and gRPC take it."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def for_local_clients(self) -> Address:
        """Where this machine itself connects to what listens here."""
        every_interface = {"0.0.0.0": "127.0.0.1", "::": "::1"}
        return Address(every_interface.get(self.host, self.host), self.port)

    @classmethod
    def parse(cls, text: str, default_port: int | None = None) -> Address:
        """From `host:port`, where an IPv6 address may stand in brackets; raises ValueError. The
        port may be left out where there is a default."""
        host, colon, port = text.strip().rpartition(":")
        if default_port is not None and (not colon or port.endswith("]")):
            host, port = text.strip(), str(default_port)
        if not port.isascii() or not port.isdigit() or not 0 <= int(port) < 65536:
            raise ValueError(f"not an address of the form host:port: {text!r}")
        try:
            return cls(bare_host(host), int(port))
        except ValueError:
            is_bare = ":" in host and "/" not in host
            hint = "; write an IPv6 address in brackets: [::1]:6650" if is_bare else ""
            raise ValueError(f"not an address of the form host:port: {text!r}{hint}") from None


def announced(listening: Address, advertised: Address | None) -> Address:
    """What others are told: as advertised, where port 0 stands for the one listened on."""
    if advertised is None:
        return listening
    return Address(advertised.host, advertised.port or listening.port)


def bare_host(text: str) -> str:
    """A host as sockets take it: an IPv6 address without brackets. Raises ValueError."""
    host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if ":" in host or host is not text:
        ipaddress.IPv6Address(host)
    elif not host or any(mark in host for mark in " []/@,"):
        raise ValueError(f"{text!r} is no name of a machine and no address")
    return host


class FrameLink(Protocol):
    """One side of a connection. Calls after the link closed do nothing."""

    @property
    def peer(self) -> str: ...

    @property
    def pending_bytes(self) -> int:
        """Bytes accepted by `send` and not yet handed to the kernel."""

    def send(self, *parts: Buffer) -> None:
        """Send one frame, the concatenation of `parts`; never blocks."""

    async def drain(self) -> None:
        """Wait until `pending_bytes` is below the low-water mark, or the link closed."""

    def close(self) -> None:
        """Drop the link; the peer sees it closed."""


OnFrame = Callable[[memoryview], None]
"""Called with each frame's body; the view is valid during the call only: copy what you keep."""

OnClosed = Callable[[], None]


class Listener(Protocol):
    """An open port."""

    @property
    def address(self) -> Address: ...

    async def close(self) -> None:
        """Stop listening and drop every accepted link."""


Accept = Callable[[FrameLink], tuple[OnFrame, OnClosed]]
"""Called for each accepted link; answers with who takes its frames and its end."""


class Network(Protocol):
    async def connect(
        self, address: Address, on_frame: OnFrame, on_closed: OnClosed, timeout_s: float
    ) -> FrameLink:
        """Open a link; raises ConnectionFailed."""

    async def listen(self, address: Address, accept: Accept) -> Listener:
        """Listen; port 0 takes a free one. Raises OSError when the port is taken."""


def is_loopback(host: str) -> bool:
    """Whether only this machine is reached by the name or address."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"
