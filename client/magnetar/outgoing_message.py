"""A message that is about to be sent, as interceptors and message routers see it."""

from collections.abc import Mapping
from datetime import timedelta
from typing import NamedTuple


class OutgoingMessage(NamedTuple):
    """The arguments of `Producer.send`, as interceptors and message routers see them.

    For a message router, `event_timestamp`, `deliver_at`, `deliver_after` and `time_to_live` are
    always None, and `priority` is 0.

    Args:
        content: The payload.
        properties: The message's properties.
        partition_key: The key that selects the partition.
        ordering_key: The key that replaces `partition_key` for ordering in a subscription.
        sequence_id: The sequence id, if the application chose one.
        tag: The tag by which consumers can select the message.
        event_timestamp: The event time, in milliseconds since the epoch.
        deliver_at: The delivery time, in milliseconds since the epoch.
        deliver_after: The delivery delay, in seconds or as a timedelta.
        time_to_live: The time until the message expires, in seconds or as a timedelta.
        priority: The priority, from 0 to 255.
    """

    content: bytes
    properties: Mapping[str, str] | None = None
    partition_key: str | None = None
    ordering_key: str | None = None
    sequence_id: int | None = None
    tag: str | None = None
    event_timestamp: int | None = None
    deliver_at: int | None = None
    deliver_after: timedelta | float | None = None
    time_to_live: timedelta | float | None = None
    priority: int = 0
