"""What an owner sends as objects to a link in its own process."""

from abc import ABC, abstractmethod

from broker.cluster.links.link_pb2 import Response


class Unencoded(ABC):
    """A response that only a link to another broker encodes."""

    __slots__ = ()

    @abstractmethod
    def encode(self) -> Response: ...
