"""What both ends of a comparison of values share: their stream, and how they store a value."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Coroutine, Mapping
from functools import partial
from typing import override

from broker.topic.log.stored_entry import StoredEntry
from broker.topic.replication.paced_link import JoiningLink, PacedLink
from broker.topic.replication.replica import Replica, until_first_ends
from broker.topic.replication.value_table import ValueTable
from broker.topic.state.replication_state import Copied
from magnetar.concurrency.together import for_each
from magnetar.entry import parse_header
from magnetar.errors import MagnetarError, OperationTimeout
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import to_exception


class _ValueLink(ABC):
    """One end of a stream whose ends take turns. The end that is working sends empty frames."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._is_waiting = False

    async def run(self, work: Coroutine[object, object, None]) -> None:
        await until_first_ends(work, self._send_heartbeats())

    async def _send_heartbeats(self) -> None:
        while True:
            await self._replica.clock.sleep(self._replica.limits.heartbeat_s)
            self._replica.topic.refuse_if_closing()
            if not self._is_waiting:
                await self._write_heartbeat()

    @abstractmethod
    async def _write_heartbeat(self) -> None: ...


class AskingLink(_ValueLink):
    def __init__(self, link: PacedLink, replica: Replica) -> None:
        super().__init__(replica)
        self._link = link
        self._reply = pb.ValuesReply()

    @override
    async def _write_heartbeat(self) -> None:
        await self._link.write_empty()

    async def ask(self, frame: bytes) -> pb.ValuesReply:
        """Send a frame in the link's turns, and return the reply or raise its error."""
        steps = (partial(self._write, frame), partial(self._read))
        try:
            await for_each(lambda step: step(), steps, at_once=len(steps))
        finally:
            self._is_waiting = False
        self._link.all_confirmed()
        return self._reply

    async def _write(self, frame: bytes) -> None:
        await self._link.write_in_turn(frame, is_live=False)
        self._is_waiting = True

    async def _read(self) -> None:
        while not (data := await self._link.read()):
            pass
        reply = pb.ReplicateReply.FromString(data)
        if reply.HasField("error"):
            raise to_exception(reply.error)
        self._reply = reply.values


class AnsweringLink(_ValueLink):
    def __init__(self, link: JoiningLink, replica: Replica) -> None:
        super().__init__(replica)
        self._link = link

    @override
    async def _write_heartbeat(self) -> None:
        await self._link.write(b"")

    async def write(self, frame: bytes) -> None:
        await self._link.write(frame)

    async def read(self) -> bytes:
        limits = self._replica.limits
        self._is_waiting = True
        try:
            while True:
                if frame := await self._link.read(limits.heartbeat_s + limits.timeout_s):
                    return frame
        except TimeoutError:
            raise OperationTimeout(
                f"the peer cluster did not reply for {limits.timeout_s:g} s (setting"
                " replication.timeout_s)"
            ) from None
        finally:
            self._is_waiting = False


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
