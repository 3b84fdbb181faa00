"""What both ends of a comparison of values share: their stream, and how they store a value."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Mapping

from broker.topic.log.stored_entry import StoredEntry
from broker.topic.replication.link import ReplicationLink
from broker.topic.replication.replica import Replica, until_first_ends
from broker.topic.replication.value_table import ValueTable
from broker.topic.state.replication_state import Copied
from magnetar.concurrency.timeouts import timeout_after
from magnetar.entry import parse_header
from magnetar.errors import MagnetarError, OperationTimeout


class ValueLink:
    """A stream whose ends take turns. The end that is working sends empty frames meanwhile."""

    def __init__(self, link: ReplicationLink, replica: Replica) -> None:
        self._link = link
        self._replica = replica
        self._is_reading = False
        self._writing = asyncio.Lock()

    async def run(self, work: Coroutine[object, object, None]) -> None:
        await until_first_ends(work, self._send_heartbeats())

    async def _send_heartbeats(self) -> None:
        while True:
            await self._replica.clock.sleep(self._replica.limits.heartbeat_s)
            self._replica.topic.refuse_if_closing()
            if not self._is_reading:
                await self.write(b"")

    async def write(self, frame: bytes) -> None:
        async with self._writing:
            await self._link.write(frame)

    async def read(self) -> bytes:
        limits, self._is_reading = self._replica.limits, True
        try:
            while True:
                async with timeout_after(limits.heartbeat_s + limits.timeout_s):
                    if frame := await self._link.read():
                        return frame
        except TimeoutError:
            raise OperationTimeout(
                f"the peer cluster did not reply for {limits.timeout_s:g} s (setting"
                " replication.timeout_s)"
            ) from None
        finally:
            self._is_reading = False


def store_value(
    replica: Replica,
    table: ValueTable,
    batch: bytes,
    copied: Copied,
    acknowledged: Mapping[str, int],
) -> asyncio.Future[None]:
    """Append a batch that stays in this cluster. The future is done when that has ended.

    `acknowledged` has, for some subscriptions, a bitmap of the messages that they must not get.
    A failure closes the topic.
    """
    topic, count = replica.topic, parse_header(batch).count
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def stored(result: StoredEntry | MagnetarError) -> None:
        if not ended.done():
            ended.set_result(None)
        if isinstance(result, MagnetarError):
            topic.fail(result)
            return
        for name, mask in acknowledged.items():
            if mask and (subscription := replica.cursor_named(name)) is not None:
                subscription.acknowledge_ordinals(
                    [(result.first_ordinal, result.end_ordinal, mask)]
                )
        topic.entry_stored(len(result.body))
        topic.messages_stored()

    topic.refuse_if_closing()
    topic.publish_gate.check_copies()
    table.own_entries.add(replica.log.next_ordinal)
    replica.log.append(batch, count, stored, copied=copied)
    topic.meters.copied.count(count, len(batch))
    return ended
