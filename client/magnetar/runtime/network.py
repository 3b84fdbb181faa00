"""The `Network` interface for framed connections, implemented by TCP and by the simulator.

A frame is a sequence of bytes that is delivered whole and in order, or not at all. A lost
connection is reported once, through `on_closed`. On TCP, a frame is a big-endian u32 length
followed by the body.
"""

import ipaddress
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol, override

Buffer = bytes | bytearray | memoryview


@dataclass(frozen=True, slots=True)
class Address:
    """A host and a port."""

    host: str
    port: int

    @override
    def __str__(self) -> str:
        """Return `host:port`, with an IPv6 address in brackets."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def for_local_clients(self) -> Address:
        """The address at which clients on this machine can connect.

        A wildcard host is replaced by a loopback address.
        """
        every_interface = {"0.0.0.0": "127.0.0.1", "::": "::1"}
        return Address(every_interface.get(self.host, self.host), self.port)

    @classmethod
    def parse(cls, text: str, default_port: int | None = None) -> Address:
        """Parse `host:port`, where an IPv6 address may be in brackets.

        The port is optional if `default_port` is given. Raises ValueError.
        """
        host, colon, port = text.strip().rpartition(":")
        if default_port is not None and (not colon or port.endswith("]")):
            host, port = text.strip(), str(default_port)
        if not port.isascii() or not port.isdigit() or not 0 <= int(port) < 65536:
            raise ValueError(f"invalid address {text!r}: expected host:port")
        try:
            return cls(bare_host(host), int(port))
        except ValueError:
            is_bare = ":" in host and "/" not in host
            hint = "; write an IPv6 address in brackets: [::1]:6650" if is_bare else ""
            raise ValueError(f"invalid address {text!r}: expected host:port{hint}") from None


def announced(listening: Address, advertised: Address | None) -> Address:
    """Return the address to publish: `advertised` if it is given, else `listening`.

    An advertised port of 0 means the listening port.
    """
    if advertised is None:
        return listening
    return Address(advertised.host, advertised.port or listening.port)


def bare_host(text: str) -> str:
    """Validate a host, and strip the brackets from an IPv6 address. Raises ValueError."""
    host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if ":" in host or host is not text:
        ipaddress.IPv6Address(host)
    elif not host or any(mark in host for mark in " []/@,"):
        raise ValueError(f"invalid host name or IP address {text!r}")
    return host


class FrameLink(Protocol):
    """One side of a framed connection. Calls on a closed link do nothing."""

    @property
    def peer(self) -> str: ...

    @property
    def pending_bytes(self) -> int:
        """Bytes accepted by `send` and not yet handed to the kernel."""

    def send(self, *parts: Buffer) -> None:
        """Send the concatenation of `parts` as one frame, without blocking."""

    def send_now(self, *parts: Buffer) -> None:
        """Send a frame like `send`, but do not wait for more frames to combine it with."""

    async def drain(self) -> None:
        """Wait until the send buffer has room for more frames, or the link is closed."""

    def close(self) -> None:
        """Close the link. The peer is notified through its `on_closed`."""


OnFrame = Callable[[memoryview], None]
"""A callback for each frame's body.

The view is valid only during the call, unless it is a view of `bytes`.
"""

OnClosed = Callable[[], None]


class Listener(Protocol):
    """A listening port."""

    @property
    def address(self) -> Address: ...

    async def close(self) -> None:
        """Stop listening, and close every accepted link."""


Accept = Callable[[FrameLink], tuple[OnFrame, OnClosed]]
"""A callback for each accepted link. It returns the link's `on_frame` and `on_closed`."""


class Network(Protocol):
    async def connect(
        self, address: Address, on_frame: OnFrame, on_closed: OnClosed, timeout_s: float
    ) -> FrameLink:
        """Open a link. Raises ConnectionFailed."""

    async def listen(self, address: Address, accept: Accept) -> Listener:
        """Listen on the address, where port 0 picks a free port. Raises OSError if it is in use."""


def is_loopback(host: str) -> bool:
    """Return whether the host is `localhost` or a loopback address."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"
