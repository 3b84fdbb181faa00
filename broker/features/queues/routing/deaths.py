"""Turns a message into a dead letter, with the headers that RabbitMQ gives it."""

from enum import StrEnum
from typing import Any

from broker.features.queues.routing.message import (
    BasicProperty,
    Message,
    join_properties,
    parse_properties,
)
from broker.features.queues.routing.table import Table, Timestamp


class DeathReason(StrEnum):
    """Why a message became a dead letter, as written in the header `x-death`."""

    REJECTED = "rejected"
    EXPIRED = "expired"
    MAX_LENGTH = "maxlen"
    DELIVERY_LIMIT = "delivery_limit"


def dead_letter(
    message: Message, queue: str, reason: DeathReason, now_ms: int, exchange: str, key: str | None
) -> Message:
    """Return the message to publish to the dead-letter exchange. `key` replaces its keys."""
    fields, headers = dict(message.properties.fields), message.properties.headers
    death: Table = {
        "count": 1,
        "exchange": message.exchange,
        "queue": queue,
        "reason": reason.value,
        "routing-keys": message.routing_keys,
        "time": Timestamp(now_ms // 1000),
    }
    if (expiration := fields.pop(BasicProperty.EXPIRATION, None)) is not None:
        death["original-expiration"] = expiration.decode()
    others, published = [], message.published_deaths
    for from_end, one in enumerate(reversed(_deaths(message))):
        if (one.get("queue"), one.get("reason")) != (queue, reason):
            others.append(one)
            continue
        published -= from_end < message.published_deaths
        if isinstance(count := one.get("count"), int):
            death = one | {"count": min(count + 1, 1 << 62)}
    changed: dict[str, Any] = {"x-death": [death, *reversed(others)]}
    for which in ("last",) if "x-first-death-queue" in headers else ("first", "last"):
        changed[f"x-{which}-death-exchange"] = message.exchange
        changed[f"x-{which}-death-queue"] = queue
        changed[f"x-{which}-death-reason"] = reason.value
    removed = () if key is None else ("CC",)
    properties = parse_properties(join_properties(fields)).with_headers(changed, *removed)
    key = message.routing_key if key is None else key
    return Message(exchange, key, properties, message.body, published)


def as_published(message: Message) -> Message:
    """Note that a message's header `x-death` comes from its publisher, and so shows no cycle."""
    return message._replace(published_deaths=len(_deaths(message)))


def is_cycle(letter: Message, target: str) -> bool:
    """Return whether a dead letter was in this queue, and no consumer has rejected it since."""
    deaths = _deaths(letter)
    for one in deaths[: max(len(deaths) - letter.published_deaths, 1)]:
        if one.get("reason") in (DeathReason.REJECTED, DeathReason.DELIVERY_LIMIT):
            return False
        if one.get("queue") == target:
            return True
    return False


def _deaths(message: Message) -> list[Table]:
    found = message.properties.headers.get("x-death")
    return [one for one in found if isinstance(one, dict)] if isinstance(found, list) else []
