"""Converts message ids and positions between the SDK's types and the broker's types."""

from typing import NamedTuple

from broker.api.requests import InitialPosition, MessagePosition
from broker.api.single_ids import stored_place
from magnetar import enums
from magnetar.admin.topic_values import Where
from magnetar.errors import InvalidArgument
from magnetar.message_id import MessageId
from magnetar.topic import TopicName


class StartPlace(NamedTuple):
    """A start or seek position in a topic.

    Only one field applies. `position` is used if it is set. Otherwise `time_ms` is used if it is
    above 0. Otherwise `initial` is used.
    """

    position: MessagePosition | None
    initial: InitialPosition
    time_ms: int


def place_of(where: Where, topic: TopicName) -> StartPlace:
    """Convert a message id, a time or an initial position to a `StartPlace`.

    Raises InvalidArgument for a message id from a different partition than `topic`.
    """
    if isinstance(where, MessageId):
        return StartPlace(position_of(where, topic), InitialPosition.LATEST, 0)
    if isinstance(where, enums.InitialPosition):
        earliest = where is enums.InitialPosition.Earliest
        initial = InitialPosition.EARLIEST if earliest else InitialPosition.LATEST
        return StartPlace(None, initial, 0)
    return StartPlace(None, InitialPosition.LATEST, where)


def position_of(message_id: MessageId, topic: TopicName) -> MessagePosition:
    """Convert a message id to a position. Raises InvalidArgument for another partition's id."""
    if message_id.partition != topic.partition:
        raise InvalidArgument(f"message {message_id} does not belong to {topic.full}")
    return MessagePosition(
        message_id.ledger_id, *stored_place(message_id.entry_id, max(message_id.batch_index, -1))
    )


def id_of(position: MessagePosition, topic: TopicName) -> MessageId:
    return MessageId(topic.partition, position.ledger_id, position.entry_id, position.batch_index)
