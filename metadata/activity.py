"""What the expiry of topics and subscriptions stores: their last use, and the cluster's start."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Annotated, Final, NamedTuple

from magnetar.errors import NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.declarations import Key, Pairs, Sparse
from metadata.records import RecordCodec
from metadata.store import MetadataStore

KEPT: Final = 2**53 - 1
"""In place of the time of the last use, for something that must not expire now."""


@dataclass(frozen=True, slots=True)
class Activity:
    """The last use of a topic or partition, and of its subscriptions. A time may be too late."""

    used_ms: int = 0
    """It is 0 unless inactive topics are deleted."""
    is_kept: Annotated[bool, Key("kept")] = False
    """Whether the topic has clients or data, or is of a kind that is not deleted."""
    has_subscriptions: Annotated[bool, Key("subscribed")] = False
    subscriptions: Sparse[Pairs[int] | None] = None
    """It is None unless subscriptions expire."""


NO_ACTIVITY: Final = Activity()


class HandedOver(NamedTuple):
    """The activity that an owner has passed to its successor, who has this epoch."""

    epoch: int
    activity: Activity = NO_ACTIVITY


@dataclass(frozen=True, slots=True)
class _Uptime:
    since_ms: int
    incarnations: set[str]


_UPTIME: Final = RecordCodec("uptime", _Uptime)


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
    before = _UPTIME.decode(node.value)
    since_ms = now_ms if before.incarnations.isdisjoint(incarnations) else before.since_ms
    if before.incarnations != set(incarnations):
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
    before = _UPTIME.decode(node.value)
    if witness in before.incarnations and not before.incarnations.issuperset(incarnations):
        value = _encode_uptime(before.since_ms, incarnations)
        await put_settled(store, paths.UPTIME, value, node.version)


def _encode_uptime(since_ms: int, incarnations: Collection[str]) -> bytes:
    return _UPTIME.encode(_Uptime(since_ms, {*incarnations}))
