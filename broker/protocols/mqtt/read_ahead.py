"""Finds the pings among the packets that a connection cannot handle yet."""

from contextlib import suppress
from typing import Final

from broker.features.mqtt.events import Event
from broker.protocols.mqtt.fields import varint_at
from broker.topic.memory.share import Account
from magnetar.errors import InvalidFrame

MAX_READ_AHEAD_BYTES: Final = 8 << 20
"""Beyond this, the socket is not read, and a ping in it waits for the packets before it."""
_PINGREQ: Final = Event.PINGREQ << 4


class ReadAhead:
    """Follows a buffer that begins with a packet, and counts its whole packets in `account`."""

    __slots__ = ("_received", "account", "searched_bytes")

    def __init__(self, received: bytearray, account: Account) -> None:
        self._received = received
        self.account = account
        self.searched_bytes = 0

    @property
    def has_room(self) -> bool:
        return len(self._received) < MAX_READ_AHEAD_BYTES and self.account.has_room

    def count_new_pings(self) -> int:
        """Search the packets that have arrived since the last call."""
        received, at, pings = self._received, self.searched_bytes, 0
        with suppress(InvalidFrame):  # the packet is refused when its turn comes
            while (found := varint_at(received, at + 1)) and sum(found) <= len(received):
                pings += received[at] == _PINGREQ and not found[0]
                at = found[0] + found[1]
        self.searched_bytes = at
        if at > self.account.size_bytes and self.account.has_room:
            self.account.set(at)
        return pings

    def removed(self, size_bytes: int) -> None:
        """Record that the buffer has lost its first bytes."""
        self.searched_bytes = max(self.searched_bytes - size_bytes, 0)
        self.account.set(max(self.account.size_bytes - size_bytes, 0))
