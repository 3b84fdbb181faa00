"""A received message: a view on its entry, nothing copied before it is asked for."""

from __future__ import annotations

from magnetar.entry import EntryView
from magnetar.errors import InvalidArgument
from magnetar.message_id import MessageId, stored_id
from magnetar.scheduled_id import ScheduledId


class ReceivedEntry:
    """A delivered entry and which of its messages wait to be handed out."""

    __slots__ = (
        "appended_ms",
        "cluster",
        "entry_id",
        "epoch",
        "indexes",
        "last_chance",
        "ledger_id",
        "next_index",
        "partition",
        "received_ms",
        "redelivery_count",
        "suspects",
        "topic_name",
        "view",
    )

    def __init__(
        self,
        topic_name: str,
        partition: int,
        ledger_id: int,
        entry_id: int,
        view: EntryView,
        indexes: list[int] | range,
        redelivery_count: int,
        epoch: int,
        suspects: int = 0,
        last_chance: bool = False,
        cluster: int = 0,
    ) -> None:
        self.cluster = cluster
        """See `Sites.cluster_of`."""
        self.topic_name = topic_name
        self.partition = partition
        self.ledger_id = ledger_id
        self.entry_id = entry_id
        self.view = view
        self.indexes = indexes
        """Batch indexes to hand out, growing."""
        self.next_index = 0
        """Into `meant`: those before it were handed out."""
        self.redelivery_count = redelivery_count
        self.epoch = epoch
        self.suspects = suspects
        """Bits over batch indexes: one of these may have ended a worker."""
        self.last_chance = last_chance
        """They are given up if that happens once more."""
        self.appended_ms = self.received_ms = 0
        """When it was stored, by the broker's clock, and when it arrived, by the client's."""

    @property
    def position(self) -> tuple[int, int]:
        return self.ledger_id, self.entry_id


class Message:
    """One message as its producer published it."""

    __slots__ = ("entry", "index")

    def __init__(self, entry: ReceivedEntry, index: int) -> None:
        self.entry = entry
        self.index = index

    @property
    def data(self) -> bytes:
        """The content."""
        return self.entry.view.payload(self.index)

    @property
    def properties(self) -> dict[str, str]:
        return self.entry.view.properties(self.index)

    @property
    def partition_key(self) -> str | None:
        return self.entry.view.partition_key(self.index)

    @property
    def ordering_key(self) -> str | None:
        return self.entry.view.ordering_key(self.index)

    @property
    def tag(self) -> str | None:
        """What consumers that ask for tags choose by."""
        return self.entry.view.tag(self.index)

    @property
    def message_id(self) -> MessageId:
        entry = self.entry
        found = MessageId(entry.partition, entry.ledger_id, entry.entry_id, self.index)
        if entry.cluster:
            object.__setattr__(found, "_cluster", entry.cluster)
        object.__setattr__(found, "_epoch", entry.epoch)
        return found

    @property
    def publish_timestamp(self) -> int:
        """When its producer sent it, in milliseconds since the epoch."""
        return self.entry.view.origin(self.index).publish_time_ms

    @property
    def event_timestamp(self) -> int:
        """What its producer gave, in milliseconds since the epoch; 0 for nothing."""
        return self.entry.view.event_time_ms(self.index)

    @property
    def topic_name(self) -> str:
        """The topic's full name."""
        return self.entry.topic_name

    @property
    def producer_name(self) -> str:
        return self.entry.view.origin(self.index).producer_name

    @property
    def sequence_id(self) -> int:
        """Its number in its producer's sequence."""
        return self.entry.view.origin(self.index).sequence_id

    @property
    def scheduled_id(self) -> ScheduledId | None:
        """What `send` answered with, for a message that was to be delivered later."""
        place = self.entry.view.origin(self.index).scheduled
        return None if place is None else ScheduledId(self.entry.partition, *place)

    @property
    def redelivery_count(self) -> int:
        """How often it was delivered before; 0 the first time."""
        return self.entry.redelivery_count

    def __repr__(self) -> str:
        return f"Message({self.message_id}, {len(self.data)} bytes)"


def cluster_of(message: Message | MessageId) -> int:
    """Where it was received. An id from anywhere else counts as one of the first cluster."""
    return (
        message.entry.cluster if isinstance(message, Message) else getattr(message, "_cluster", 0)
    )


def epoch_of(message_id: MessageId) -> int | None:
    """The number of seeks before its delivery; None if the id is not that of a received message."""
    return getattr(message_id, "_epoch", None)


def check_topic(message: Message | MessageId, topic: str) -> None:
    """Raises InvalidArgument for a message of another topic or partition."""
    if isinstance(message, Message) and message.entry.topic_name != topic:
        raise wrong_topic_error(message, topic)


def wrong_topic_error(message: Message, topic: str) -> InvalidArgument:
    return InvalidArgument(
        f"message {message.message_id} is from {message.topic_name}, not from {topic}; settle it"
        " with the consumer that received it"
    )


def id_of(message: Message | MessageId) -> MessageId:
    """Raises InvalidArgument for what is neither, or the id of no stored message."""
    return message.message_id if isinstance(message, Message) else stored_id(message)
