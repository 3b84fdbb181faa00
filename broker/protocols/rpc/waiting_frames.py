"""Counts the frames that Produce streams have received while their topics cannot take them.

The windows of busy streams share the room in the memory budget. But a client may fill a window that
it was given earlier, and its call must still be read for the sake of its consumers. So a stream
drops the frames that have no room. Once there is room, the stream ends with a retryable error, and
the client sends all that has no receipt again.
"""

import asyncio
from contextlib import suppress
from typing import Final

from broker.topic.memory.budget import BrokerMemory
from broker.topic.memory.share import Account
from magnetar.topic import TopicName
from magnetar.wire.multiplex import MIN_WINDOW_BYTES, WINDOW_BYTES

SMALL_BYTES: Final = 16 << 10
"""A stream may always keep this much, so that a producer of single messages is never dropped."""
RESERVATION_S: Final = 1.0
"""How long room is kept for a producer that was told to send its batches again."""
CLAIM_TIMEOUT_S: Final = 5.0
BUSY_S: Final = 2.0
"""How long a producer counts as busy after a window update."""

_ProducerKey = tuple[str, str]
"""A topic and a producer name."""


class Reservations:
    """The producers that are about to need room: busy ones, and those that were told to resend."""

    def __init__(self) -> None:
        self._accounts: dict[_ProducerKey, Account] = {}
        self._busy: dict[str, set[_ProducerKey]] = {}

    def note_busy(self, tenant: str, key: _ProducerKey) -> int:
        """Count a producer as busy, and return the number of its tenant's busy producers."""
        busy = self._busy.setdefault(tenant, set())
        if key not in busy:
            busy.add(key)
            asyncio.get_running_loop().call_later(BUSY_S, self._forget_busy, tenant, key)
        return len(busy)

    def _forget_busy(self, tenant: str, key: _ProducerKey) -> None:
        self._busy[tenant].remove(key)
        if not self._busy[tenant]:
            del self._busy[tenant]

    def add(self, key: _ProducerKey, account: Account) -> None:
        self._accounts[key] = account
        asyncio.get_running_loop().call_later(RESERVATION_S, self._expire, key, account)

    def take(self, key: _ProducerKey) -> Account | None:
        return self._accounts.pop(key, None)

    def _expire(self, key: _ProducerKey, account: Account) -> None:
        account.set(0)
        if self._accounts.get(key) is account:
            del self._accounts[key]


class WaitingFrames:
    """Decides which frames of one stream are kept. After a dropped frame, all later ones are."""

    def __init__(
        self, memory: BrokerMemory, reservations: Reservations, topic: str, producer_name: str
    ) -> None:
        self._memory = memory
        self._reservations = reservations
        self._key = topic, producer_name
        self._account = Account(memory.waiting, TopicName.parse(topic).tenant)
        self.reserved = reservations.take(self._key)
        self._window_bytes = MIN_WINDOW_BYTES
        self._resend_bytes = 0
        """An estimate of what the client will send on its next stream."""

    @property
    def has_dropped(self) -> bool:
        return self._resend_bytes > 0

    def window_bytes(self) -> int:
        """Return the window to give the client. It also limits what gRPC receives ahead."""
        tenant = self._account.tenant
        busy = self._reservations.note_busy(tenant, self._key)
        # Doubling keeps the first of many producers from getting all the room.
        room_bytes = min(self._account.share.room_for(tenant) // (2 * busy), 2 * self._window_bytes)
        self._window_bytes = min(max(room_bytes, MIN_WINDOW_BYTES), WINDOW_BYTES)
        return self._window_bytes

    def keep(self, size_bytes: int) -> bool:
        """Count a frame that has to wait, or return False if it must be dropped."""
        held_bytes = self._account.size_bytes + size_bytes
        is_reserved = self.reserved is not None and self.reserved.size_bytes > 0
        if self.has_dropped:
            self._resend_bytes += size_bytes
        elif is_reserved or held_bytes <= SMALL_BYTES or self._account.has_room:
            self._account.set(held_bytes)
            self.use_reservation(size_bytes)
        else:
            self._resend_bytes = held_bytes
        return not self.has_dropped

    def use_reservation(self, size_bytes: int) -> None:
        if self.reserved is not None:
            self.reserved.set(max(self.reserved.size_bytes - size_bytes, 0))

    def release(self, size_bytes: int) -> None:
        """Stop counting a frame. One that arrived before the producer was open was not counted."""
        self._account.set(max(self._account.size_bytes - size_bytes, 0))

    async def reserve(self) -> None:
        """Wait for room for the client's next stream, for as long as writes wait for memory.

        Otherwise the room may be held by blocked topics, while this topic needs none.
        """
        share = self._account.share
        tenant = self._account.tenant
        size_bytes = min(self._resend_bytes, WINDOW_BYTES)
        while self._memory.writes.has_waiters or self._account.has_room:
            with suppress(TimeoutError):
                async with (
                    asyncio.timeout(CLAIM_TIMEOUT_S),
                    share.claim(tenant, self._key[0], size_bytes),
                ):
                    reserved = Account(share, tenant)
                    reserved.set(size_bytes)
                    self._reservations.add(self._key, reserved)
                    return

    def close(self) -> None:
        self._account.set(0)
