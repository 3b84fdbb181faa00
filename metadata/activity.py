"""What the expiry of topics and subscriptions stores: their last use, and the cluster's start."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from magnetar.errors import NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import MetadataStore

KEPT: Final = 2**53 - 1
"""In place of the time of the last use, for something that must not expire now."""


@dataclass(frozen=True, slots=True)
class Activity:
    """The last use of a topic or partition, and of its subscriptions. A time may be too late."""

    used_ms: int = 0
    """It is 0 unless inactive topics are deleted."""
    is_kept: bool = False
    """Whether the topic has clients or data, or is of a kind that is not deleted."""
    has_subscriptions: bool = False
    subscriptions: tuple[tuple[str, int], ...] | None = None
    """It is None unless subscriptions expire."""


NO_ACTIVITY: Final = Activity()


def encode_activity(activity: Activity) -> Json:
    fields: dict[str, Json] = {
        "used_ms": activity.used_ms,
        "kept": activity.is_kept,
        "subscribed": activity.has_subscriptions,
    }
    if activity.subscriptions is not None:
        fields["subscriptions"] = dict(activity.subscriptions)
    return fields


def decode_activity(fields: Any) -> Activity:
    """Decode a field of an unloaded topic's state. Raises InvalidFrame."""
    if fields is None:
        return NO_ACTIVITY
    reader = RecordReader.nested("activity of a topic", fields)
    times_ms = reader.mapping("subscriptions")
    if any(type(time_ms) is not int for time_ms in times_ms.values()):
        raise reader.malformed("subscriptions")
    return Activity(
        used_ms=reader.number("used_ms"),
        is_kept=reader.flag("kept"),
        has_subscriptions=reader.flag("subscribed"),
        subscriptions=tuple(times_ms.items()) if "subscriptions" in fields else None,
    )


class HandedOver(NamedTuple):
    """The activity that an owner has passed to its successor, who has this epoch."""

    epoch: int
    activity: Activity


def encode_handed_over(handed: HandedOver) -> Json:
    return {"epoch": handed.epoch, "activity": encode_activity(handed.activity)}


def decode_handed_over(fields: Any) -> HandedOver | None:
    """Decode a field of a topic's record. Raises InvalidFrame."""
    if fields is None:
        return None
    reader = RecordReader.nested("activity of a topic", fields)
    return HandedOver(reader.number("epoch"), decode_activity(reader.take("activity")))


async def running_since_ms(store: MetadataStore, incarnations: Collection[str], now_ms: int) -> int:
    """Return a time since which the cluster has had a running broker without interruption.

    `incarnations` are those of the running brokers. If none of them was given in the call before,
    there may have been an outage or a restore. Raises MetadataError, also for a concurrent change.
    """
    try:
        node = await store.get(paths.UPTIME)
    except NotFound:
        await create_settled(store, paths.UPTIME, _encode_uptime(now_ms, incarnations))
        return now_ms
    reader = RecordReader("uptime", node.value)
    before = set(reader.texts("incarnations"))
    since_ms = now_ms if before.isdisjoint(incarnations) else reader.number("since_ms")
    if before != set(incarnations):
        await put_settled(store, paths.UPTIME, _encode_uptime(since_ms, incarnations), node.version)
    return since_ms


async def record_brokers(
    store: MetadataStore, incarnations: Collection[str], *, witness: str
) -> None:
    """Add brokers to those that `running_since_ms` knows, if it knows the caller, `witness`.

    Only a broker that has run all the time can tell that there was no outage. A registration does
    not show that, because it outlives a power loss of the whole cluster. Raises MetadataError.
    """
    try:
        node = await store.get(paths.UPTIME)
    except NotFound:
        return
    reader = RecordReader("uptime", node.value)
    before = set(reader.texts("incarnations"))
    if witness in before and not before.issuperset(incarnations):
        value = _encode_uptime(reader.number("since_ms"), incarnations)
        await put_settled(store, paths.UPTIME, value, node.version)


def _encode_uptime(since_ms: int, incarnations: Collection[str]) -> bytes:
    return encode_record({"since_ms": since_ms, "incarnations": [*sorted(incarnations)]})
