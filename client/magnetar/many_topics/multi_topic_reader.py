"""A reader of all partitions of a topic."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from magnetar.concurrency.closable import Closable, in_own_loop
from magnetar.enums import InitialPosition
from magnetar.errors import EndOfTopic, InvalidArgument
from magnetar.links.connection import Connections
from magnetar.links.topic_watch import TopicWatches
from magnetar.many_topics.topic_members import TopicMembers
from magnetar.message import Message
from magnetar.message_id import MessageId
from magnetar.receiving.reader import Reader
from magnetar.topic import TopicName

Place = MessageId | InitialPosition
Start = Place | Sequence[MessageId]
MakeReader = Callable[[TopicName, Place], Reader]

ENDS = (MessageId.earliest, MessageId.latest)


class MultiTopicReader(Closable):
    """Like Reader, with order within each partition. Create it with `Client.create_reader`.

    Partitions that the topic gets later are read from their first message, within seconds.
    """

    def __init__(
        self,
        connections: Connections,
        watches: TopicWatches,
        topic: TopicName,
        make_reader: MakeReader,
        start: Start,
    ) -> None:
        self._connections = connections
        self._topic = topic
        starts = _starts_of(start)

        def make(name: TopicName, later: bool) -> Reader:
            begin = InitialPosition.Earliest if later else starts(name.partition)
            return make_reader(name, begin)

        self._members: TopicMembers[Reader] = TopicMembers(
            connections, watches, (topic,), make, Reader.close
        )
        self._merged = self._members.merged

    async def open(self, deadline_s: float) -> None:
        """Open all partitions; called once by the client."""
        await self._members.open(deadline_s)

    @property
    def topic(self) -> str:
        """The topic's full name, without a partition."""
        return self._topic.full

    @property
    def closed(self) -> bool:
        """Whether the reader has ended."""
        return self._merged.end is not None

    @property
    def is_connected(self) -> bool:
        """Whether it is connected to every partition."""
        return all(one.is_connected for one in list(self._members.links.values()))

    async def read_next(self, timeout_millis: int | None = None) -> Message:
        """Wait for the next message of any partition; raises what `Reader.read_next` raises."""
        return await self._merged.receive(timeout_millis)

    async def read_many(
        self,
        max_messages: int = 1000,
        timeout_millis: int | None = None,
        max_bytes: int | None = None,
    ) -> list[Message]:
        """Read all available messages; waits for at least one. Raises what `read_next` raises."""
        return await self._merged.receive_many(max_messages, timeout_millis, max_bytes)

    async def last_message_id(self) -> MessageId | None:
        """Raises InvalidArgument for several partitions; use `last_message_ids` instead."""
        found = await self.last_message_ids()
        if len(found) == 1:
            return next(iter(found.values()))
        raise InvalidArgument(f"{len(found)} partitions are read; use last_message_ids()")

    async def last_message_ids(self) -> dict[str, MessageId | None]:
        """The id of the last message of each partition, by full name; None if it is empty."""
        await self._members.refresh()
        topics = list(self._members.links)
        return dict(
            zip(topics, await self._members.for_all(lambda one: one.last_message_id()), strict=True)
        )

    async def has_message_available(self) -> bool:
        """Whether the topic has messages that were not read yet.

        Raises NotSupported for a reader with a filter: only reading on can tell.
        """
        if any(await self._members.for_all(Reader.has_message_available)):
            return True
        known = len(self._members.links)
        await self._members.refresh()
        return len(self._members.links) != known and any(
            await self._members.for_all(Reader.has_message_available)
        )

    async def seek(
        self, where: MessageId | int | InitialPosition, *, start_message_id_inclusive: bool = True
    ) -> None:
        """Continue from a publish time in milliseconds since the epoch or an end in all partitions,
        or from a message in its own partition only; see `Reader.seek`."""
        if isinstance(where, MessageId) and where not in ENDS:
            owner = None
            if where.partition >= len(self._members.links):
                await self._members.refresh()
            if where.partition >= 0:
                name = self._topic.with_partition(where.partition)
                owner = self._members.links.get(name.full)
            if owner is None:
                raise InvalidArgument(f"{where} does not belong to a partition of {self.topic}")
            await owner.seek(where, start_message_id_inclusive=start_message_id_inclusive)
            return
        await self._members.refresh()
        await self._members.for_all(lambda one: one.seek(where))

    @in_own_loop
    async def close(self) -> None:
        """Stop reading; closing twice is fine."""
        await self._members.close()

    def __aiter__(self) -> MultiTopicReader:
        return self

    async def __anext__(self) -> Message:
        try:
            return await self.read_next()
        except EndOfTopic:
            raise StopAsyncIteration from None


AnyReader = Reader | MultiTopicReader
"""What `Client.create_reader` returns."""


def single_start(start: Start) -> Place:
    """The start position in a topic without partitions; raises InvalidArgument."""
    if isinstance(start, MessageId | InitialPosition):
        return start
    _check_messages(start)
    if len(start) == 1:
        return start[0]
    raise InvalidArgument("a topic without partitions is read from one message, not from several")


def _starts_of(start: Start) -> Callable[[int], Place]:
    """The start position in each partition; raises InvalidArgument."""
    if isinstance(start, InitialPosition) or start in ENDS:
        return lambda _: start
    if isinstance(start, MessageId):
        raise InvalidArgument(
            f"{start} is of one partition: to go on in all of them, give a list with one id each;"
            " to read one of them, name it as the topic"
        )
    _check_messages(start)
    places: dict[int, Place] = {}
    for one in start:
        if one.partition < 0 or one.partition in places:
            raise InvalidArgument(
                f"{one}: begin with at most one message of each partition, and no others"
            )
        places[one.partition] = one
    return lambda partition: places.get(partition, InitialPosition.Earliest)


def _check_messages(start: object) -> None:
    if not isinstance(start, Sequence) or not all(isinstance(one, MessageId) for one in start):
        raise InvalidArgument(
            f"a reader begins at an InitialPosition, a MessageId or a list of them, not {start!r}"
        )
