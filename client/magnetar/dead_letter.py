"""What a dead letter says of itself: properties beside those its producer gave.

They are set by whoever gave the message up, the broker or a consumer of the SDK, and taken away
again when the message is redriven to where it came from. A dead letter that fails as one keeps what
it said before, with `before.` in each name, once for each time since.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from magnetar.errors import InvalidTopicName
from magnetar.topic import MAX_NAME_BYTES, TopicName

PREFIX: Final = "dead_letter."
TOPIC: Final = "dead_letter.topic"
SUBSCRIPTION: Final = "dead_letter.subscription"
MESSAGE_ID: Final = "dead_letter.message_id"
ATTEMPTS: Final = "dead_letter.attempts"
REASON: Final = "dead_letter.reason"
FAILED_AT_MS: Final = "dead_letter.failed_at_ms"
PUBLISHED_AT_MS: Final = "dead_letter.published_at_ms"
PRODUCER: Final = "dead_letter.producer"
SEQUENCE_ID: Final = "dead_letter.sequence_id"
BEFORE: Final = "before."
MAX_LEVELS: Final = 8
"""A message keeps what it said when it was given up first, and the last times, so that one that
goes around in a circle does not grow for ever."""
REDRIVEN_COUNT: Final = "redriven.count"
REDRIVEN_FROM: Final = "redriven.from"

REDRIVE: Final = "redrive"
"""The subscription that keeps dead letters until they are redriven. It is made with the first
dead letter, and not again when somebody deletes it."""

MAX_REASON_BYTES: Final = 1024
"""Longer failure reasons are truncated."""
DEAD_SUFFIX: Final = "-dead"


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """Where a dead letter comes from and why. Texts that are not there are empty, numbers 0."""

    topic: str
    subscription: str
    message_id: str
    """As `str(MessageId)`, in `topic`."""
    attempts: int
    """How often it was delivered."""
    reason: str
    failed_at_ms: int
    published_at_ms: int
    """When its producer first sent it."""
    producer_name: str
    sequence_id: int

    def properties(self) -> dict[str, str]:
        """As they are put on the message."""
        return {
            TOPIC: self.topic,
            SUBSCRIPTION: self.subscription,
            MESSAGE_ID: self.message_id,
            ATTEMPTS: str(self.attempts),
            REASON: short_reason(self.reason),
            FAILED_AT_MS: str(self.failed_at_ms),
            PUBLISHED_AT_MS: str(self.published_at_ms),
            PRODUCER: self.producer_name,
            SEQUENCE_ID: str(self.sequence_id),
        }

    @classmethod
    def of(cls, properties: Mapping[str, str]) -> DeadLetter | None:
        """From a message's properties; None when it is no dead letter."""
        topic = properties.get(TOPIC)
        if not topic:
            return None
        return cls(
            topic,
            properties.get(SUBSCRIPTION, ""),
            properties.get(MESSAGE_ID, ""),
            _number(properties, ATTEMPTS),
            properties.get(REASON, ""),
            _number(properties, FAILED_AT_MS),
            _number(properties, PUBLISHED_AT_MS),
            properties.get(PRODUCER, ""),
            _number(properties, SEQUENCE_ID),
        )


def with_dead_letter(properties: Mapping[str, str], letter: DeadLetter) -> dict[str, str]:
    """The properties of a message that is given up now, perhaps not for the first time."""
    own, levels = _levels(properties)
    if len(levels) >= MAX_LEVELS:
        del levels[MAX_LEVELS - 2 : -1]
    return own | letter.properties() | _level_properties(levels, 1)


def without_dead_letter(properties: Mapping[str, str], topic: str) -> dict[str, str]:
    """The properties of a message that goes to `topic`: as they were there, or as its producer gave
    them when it was never given up there."""
    own, levels = _levels(properties)
    base = TopicName.parse(topic).base
    for number, level in enumerate(levels, start=1):
        try:
            if TopicName.parse(level.get(TOPIC, "")).base == base:
                return own | _level_properties(levels[number:], 0)
        except InvalidTopicName:
            continue
    return own


def _levels(properties: Mapping[str, str]) -> tuple[dict[str, str], list[dict[str, str]]]:
    """The producer's properties, and those of each time it was given up, the last one first."""
    own: dict[str, str] = {}
    levels: list[dict[str, str]] = [{} for _ in range(MAX_LEVELS)]
    for key, value in properties.items():
        if not key.startswith(PREFIX):
            own[key] = value
            continue
        name, level = key[len(PREFIX) :], 0
        while name.startswith(BEFORE):
            name, level = name[len(BEFORE) :], level + 1
        if level < MAX_LEVELS:
            levels[level][PREFIX + name] = value
    return own, [level for level in levels if level]


def _level_properties(levels: Sequence[Mapping[str, str]], first: int) -> dict[str, str]:
    """The properties of these levels, where so many come before them."""
    return {
        PREFIX + BEFORE * number + key[len(PREFIX) :]: value
        for number, level in enumerate(levels, start=first)
        for key, value in level.items()
    }


def short_reason(reason: str) -> str:
    """All of it up to MAX_REASON_BYTES, else its beginning with an ellipsis."""
    encoded = reason.encode(errors="replace")
    if len(encoded) <= MAX_REASON_BYTES:
        return encoded.decode()
    return encoded[: MAX_REASON_BYTES - 3].decode(errors="ignore") + "…"


def default_dead_letter_topic(topic: str, subscription: str) -> str:
    """TOPIC-SUBSCRIPTION-dead in the topic's namespace; one for all partitions of a topic.

    Characters that no topic may have become `_`, and a name that would be too long is cut, both
    with a digest behind them that keeps names apart. Non-persistent topics' dead letters are
    kept as well.
    """
    base = TopicName.parse(topic).base
    wanted = f"{base.local}-{subscription}"
    local = "".join(
        "_" if one == "/" or one.isspace() or not one.isprintable() else one for one in wanted
    )
    max_bytes = MAX_NAME_BYTES - len(DEAD_SUFFIX)
    if local != wanted or len(local.encode()) > max_bytes:
        digest = blake2b(wanted.encode(errors="replace"), digest_size=6).hexdigest()
        cut = local.encode(errors="replace")[: max_bytes - len(digest) - 1].decode(errors="ignore")
        local = f"{cut}-{digest}"
    return TopicName(True, base.tenant, base.namespace, f"{local}{DEAD_SUFFIX}").full


def _number(properties: Mapping[str, str], key: str) -> int:
    text = properties.get(key, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 20 else 0
