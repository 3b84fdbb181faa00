"""The port through which replication reaches other clusters."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from magnetar.errors import NotSupported
from magnetar.wire import broker_pb2 as pb


class Link(Protocol):
    """One end of an ordered stream of frames. Both calls raise ConnectionFailed at its end."""

    async def read(self) -> bytes: ...

    async def write(self, frame: bytes) -> None: ...


class OutboundLink(Link, Protocol):
    def close(self) -> None: ...


class TopicShape(NamedTuple):
    """What a peer needs to create a topic."""

    name: str
    partitions: int
    properties: Mapping[str, str]


class Dialer(Protocol):
    """All calls take a bounded time, and raise MagnetarError."""

    async def create_topic(self, peer: str, shape: TopicShape) -> None:
        """Make sure that the peer has the topic, with at least as many partitions."""

    async def open(self, opening: pb.OpenReplication) -> tuple[OutboundLink, pb.ReplicateReply]:
        """A link to the topic's owner at the peer, and its first reply. Creates no topic."""

    async def has_deleted(self, peer: str, topic: str, created_ms: int) -> bool:
        """Whether the peer's topic of this creation time was deleted, and not lost."""


class NoDialer:
    """For a broker without a network."""

    async def create_topic(self, peer: str, shape: TopicShape) -> None:
        raise NotSupported("this broker cannot connect to other clusters")

    async def open(self, opening: pb.OpenReplication) -> tuple[OutboundLink, pb.ReplicateReply]:
        raise NotSupported("this broker cannot connect to other clusters")

    async def has_deleted(self, peer: str, topic: str, created_ms: int) -> bool:
        raise NotSupported("this broker cannot connect to other clusters")
