"""Reads the policies that have a value per subscription, or per consumer group of RocketMQ.

Such a policy is a list like `archive:latest,audit-*:earliest`. The first entry whose pattern
matches the group applies. An entry without a pattern matches every group.
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from enum import StrEnum
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Final, NamedTuple

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, InvalidTopicName
from magnetar.topic import TopicName

ORDER: Final = "rocketmq_group_order"
START: Final = "rocketmq_group_start"
DEAD_LETTERS: Final = "dead_letter_policies"
MAX_DELIVERIES: Final = 2**31 - 1
MAX_CACHED: Final = 1_024


class Order(StrEnum):
    """The order in which a group consumes the messages that have a key."""

    KEY = "key"
    """The broker delivers one message per key at a time, and retries it."""
    FIFO = "fifo"
    """The same, but a push consumer is told to consume in sequence and to retry by itself."""
    NONE = "none"


class Start(NamedTuple):
    """The position of a new group. A `time_ms` other than 0 overrides `is_latest`."""

    is_latest: bool = False
    time_ms: int = 0


class DeadLetterRule(NamedTuple):
    """A `max_deliveries` of 0 means no limit. `topic` is a name within the namespace, or empty."""

    max_deliveries: int
    topic: str = ""


@lru_cache(MAX_CACHED)
def dead_letter_rule_of(policy: str, subscription: str) -> DeadLetterRule | None:
    """Return a subscription's entry in a valid value of `dead_letter_policies`, if it has one."""
    value = _value_for(policy, subscription)
    return _dead_letter_rule(value) if value else None


@lru_cache(MAX_CACHED)
def order_of(policy: str, group: str) -> Order:
    """Return a group's order by a valid value of `rocketmq_group_order`."""
    return _order(_value_for(policy, group) or Order.KEY)


@lru_cache(MAX_CACHED)
def start_of(policy: str, group: str) -> Start:
    """Return a group's start by a valid value of `rocketmq_group_start`."""
    return _start(_value_for(policy, group) or "earliest")


@lru_cache(MAX_CACHED)
def check_group_policy(name: str, policy: str) -> None:
    """Raise InvalidArgument if the policy has a value per group, and an entry cannot apply."""
    if (parse := _PARSERS.get(name)) is None:
        return
    patterns: list[str] = []
    for pattern, value in _entries(policy):
        parse(value)
        if not pattern:
            raise InvalidArgument(
                f"the entry for {quoted(value)} names no group; write GROUP:VALUE"
            )
        if wider := next((one for one in patterns if fnmatchcase(pattern, one)), None):
            raise InvalidArgument(
                f"the entry for {quoted(pattern)} would have no effect after that for"
                f" {quoted(wider)}; put it first, or remove it"
            )
        patterns.append(pattern)


def _entries(policy: str) -> list[tuple[str, str]]:
    found = []
    for entry in filter(None, map(str.strip, policy.split(","))):
        pattern, colon, value = entry.partition(":")
        has_pattern = colon and _time(entry) is None
        found.append((pattern.strip(), value.strip()) if has_pattern else ("*", entry))
    return found


def _value_for(policy: str, group: str) -> str:
    return next((value for pattern, value in _entries(policy) if fnmatchcase(group, pattern)), "")


def _order(value: str) -> Order:
    with suppress(ValueError):
        return Order(value.lower())
    raise InvalidArgument(
        f"unknown order {quoted(value)}; write GROUP:key, GROUP:fifo or GROUP:none"
    )


def _start(value: str) -> Start:
    if value.lower() in ("earliest", "latest"):
        return Start(value.lower() == "latest")
    if (time := _time(value)) is None or time.tzinfo is None:
        raise InvalidArgument(
            f"unknown start {quoted(value)}; write GROUP:earliest, GROUP:latest, or a time with its"
            " zone, such as GROUP:2026-01-31T09:30Z"
        )
    return Start(False, max(round(time.timestamp() * 1000), 0))


def _dead_letter_rule(value: str) -> DeadLetterRule:
    count, colon, topic = (part.strip() for part in value.partition(":"))
    is_count = count.isascii() and count.isdecimal() and len(count) <= len(str(MAX_DELIVERIES))
    if not is_count or int(count) > MAX_DELIVERIES:
        raise InvalidArgument(
            f"{quoted(count)} is not a number of deliveries; write SUBSCRIPTION:NUMBER or"
            " SUBSCRIPTION:NUMBER:TOPIC, such as billing:5"
        )
    if colon and not _is_local_topic(topic):
        raise InvalidArgument(
            f"{quoted(topic)} cannot be a dead-letter topic; name a topic of the same namespace,"
            " without its tenant and namespace"
        )
    return DeadLetterRule(int(count), topic)


def _is_local_topic(name: str) -> bool:
    with suppress(InvalidTopicName):
        return "/" not in name and TopicName.parse(name).partition < 0
    return False


def _time(text: str) -> datetime | None:
    with suppress(ValueError):
        return datetime.fromisoformat(text)
    return None


_PARSERS: Final[dict[str, Callable[[str], object]]] = {
    ORDER: _order,
    START: _start,
    DEAD_LETTERS: _dead_letter_rule,
}
