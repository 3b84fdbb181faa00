"""Helpers that publish delayed batches and read a topic's raw log."""

from dataclasses import dataclass

from broker.api.requests import Receipt
from broker.settings import BrokerLimits
from broker.topic.topic import Topic
from ledger.position import BEFORE_FIRST
from magnetar.entry import EntryView, ScheduleMark, SchedulePlace, parse_prefix
from metadata.topics import TopicRecord
from tests.broker.world import Node, Publisher, World
from tests.support.waiting import eventually

HOUR_MS = 3_600_000


@dataclass(frozen=True)
class Stored:
    """A message of the topic's log."""

    payload: bytes
    producer: str
    sequence_id: int
    place: SchedulePlace | None
    mark: ScheduleMark | None
    append_time_ms: int


async def stored(node: Node) -> list[Stored]:
    """Return every message of the topic's log."""
    topic = await node.topic()
    found = []
    for entry in await topic.log.read(BEFORE_FIRST, 100_000, 1 << 30):
        prefix, batch = parse_prefix(entry.body)
        view = EntryView(batch)
        for index in range(view.count):
            origin = view.origin(index)
            found.append(
                Stored(
                    view.payload(index),
                    origin.producer_name,
                    origin.sequence_id,
                    origin.scheduled,
                    prefix.mark,
                    prefix.append_time_ms,
                )
            )
    return found


async def until_stored(node: Node, count: int) -> list[Stored]:
    topic = await node.topic()
    await eventually(lambda: topic.log.end_ordinal >= count)
    return await stored(node)


async def schedule(
    publisher: Publisher, *messages: tuple[bytes, int], first: int | None = None
) -> Receipt:
    """Publish one batch of (payload, due time) pairs, and wait for its receipt."""
    expected = len(publisher.receipts) + publisher.session.outstanding + 1
    publisher.session.publish(delayed(publisher, *messages, first=first))
    await eventually(lambda: len(publisher.receipts) >= expected)
    return publisher.receipts[-1]


def delayed(publisher: Publisher, *messages: tuple[bytes, int], first: int | None = None) -> bytes:
    return publisher.batch(
        *(payload for payload, _ in messages),
        first=first,
        deliver_at_ms=[due for _, due in messages],
    )


def place_of(receipt: Receipt, index: int = 0) -> SchedulePlace:
    assert receipt.error is None and receipt.scheduled, receipt
    return SchedulePlace(receipt.ledger_id, receipt.entry_id, index)


async def pass_time(node: Node, milliseconds: int) -> None:
    """Advance the wall clock, and fire the messages that are due."""
    node.clock.wall_offset_ms += milliseconds
    (await node.topic()).schedule.fire()


async def takeover(made: World, node: Node, name: str, limits: BrokerLimits | None = None) -> Node:
    """Kill the owner, and load the topic at a new broker with the same clock offset."""
    offset_ms = node.clock.wall_offset_ms
    await made.kill(node)
    following = await made.broker(name, limits=limits)
    following.clock.wall_offset_ms = offset_ms
    await following.topic()
    return following


async def flushed(topic: Topic) -> None:
    """What waits in memory is in a run."""
    topic.schedule.reduce()
    await eventually(lambda: not topic.schedule.is_reducing)


async def maintained(topic: Topic) -> TopicRecord:
    """The topic's record after some rounds of maintenance."""
    for _ in range(4):
        await topic.write_checkpoint()
        await topic.maintain()
        await eventually(lambda: not topic.schedule.is_reducing)
    return topic.log.managed.record
