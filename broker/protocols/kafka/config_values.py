"""The names, types and defaults of Kafka's topic configs, and the parsing of their values.

A value is valid if Kafka accepts it, or if release 0.3.0 did, which checked few ranges.
"""

import re
from collections.abc import Callable
from decimal import Decimal
from difflib import get_close_matches
from enum import IntEnum
from typing import Final, NamedTuple

from broker.api.refusal import Refusal
from broker.protocols.kafka.errors import KafkaCode
from magnetar.abridge import quoted
from tenants.policies import INT64_MAX


class Type(IntEnum):
    """Kafka's number for the type of a config."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


class Definition(NamedTuple):
    """One config. `default` is empty if a policy has it."""

    type: Type
    parse: Callable[[str], str | None]
    """Returns a value as Kafka reports it, or None if it is invalid."""
    expected: str
    default: str = ""
    synonym: str = ""
    """The broker config from which Kafka takes the default."""


def _matches(pattern: str, text: str) -> bool:
    return bool(re.fullmatch(pattern, text, re.ASCII))


def _integer(
    kind: Type, default: object, synonym: str, lowest: int = 0, digits: int = 19
) -> Definition:
    def parse(text: str) -> str | None:
        is_valid = _matches(rf"[-+]?0{{0,99}}\d{{1,{digits}}}", text) and int(text) >= lowest
        return str(int(text)) if is_valid else None

    expected = f"an integer from {lowest} on, with at most {digits} digits"
    return Definition(kind, parse, expected, str(default), synonym)


def _one_of(choices: str, default: str, synonym: str = "") -> Definition:
    def parse(text: str) -> str | None:
        return text if text in choices.split() else None

    return Definition(Type.STRING, parse, f"one of: {choices}", default, synonym)


def _boolean(synonym: str = "") -> Definition:
    def parse(text: str) -> str | None:
        return text.lower() if text.lower() in ("true", "false") else None

    return Definition(Type.BOOLEAN, parse, "true or false", "false", synonym)


def items_of(text: str) -> list[str]:
    """Return the distinct items of a config of the type LIST."""
    return [*dict.fromkeys(map(str.strip, text.split(",")))] if text.strip() else []


def _list(item: str, expected: str, synonym: str = "") -> Definition:
    def parse(text: str) -> str | None:
        items = items_of(text)
        return ",".join(items) if all(_matches(item, one) for one in items) else None

    return Definition(Type.LIST, parse, f"a list of {expected}", "", synonym)


def _ratio(text: str) -> str | None:
    if not _matches(r"[-+]?(\d{1,30}\.?\d{0,30}|\.\d{1,30})([eE][-+]?\d{1,3})?[dDfF]?", text):
        return None
    if not 0 <= (ratio := float(text.rstrip("dDfF"))) <= 1:
        return None
    if not 0 < ratio < 0.001:
        return repr(ratio)
    first, *rest = (exact := Decimal(repr(ratio))).as_tuple().digits
    return f"{first}.{''.join(map(str, rest)) or 0}E{exact.adjusted()}"  # as Java writes it


_INT, _LONG = Type.INT, Type.LONG
_REPLICAS: Final = _list(r"[\d:* ]*", "PARTITION:BROKER, or *")
DEFINITIONS: Final = {
    "cleanup.policy": _list("compact|delete", "compact and delete", "log.cleanup.policy"),
    "compression.gzip.level": _integer(_INT, -1, "compression.gzip.level", -99, 2),
    "compression.lz4.level": _integer(_INT, 9, "compression.lz4.level", 0, 2),
    "compression.type": _one_of(
        "producer uncompressed gzip snappy lz4 zstd", "producer", "compression.type"
    ),
    "compression.zstd.level": _integer(_INT, 3, "compression.zstd.level", -999_999, 6),
    "delete.retention.ms": _integer(_LONG, "", "log.cleaner.delete.retention.ms"),
    "errors.deadletterqueue.group.enable": _boolean(),
    "file.delete.delay.ms": _integer(_LONG, 60_000, "log.segment.delete.delay.ms"),
    "flush.messages": _integer(_LONG, 1, "log.flush.interval.messages"),
    "flush.ms": _integer(_LONG, 0, ""),
    "follower.replication.throttled.replicas": _REPLICAS,
    "index.interval.bytes": _integer(_INT, 4_096, "log.index.interval.bytes"),
    "leader.replication.throttled.replicas": _REPLICAS,
    "local.retention.bytes": _integer(_LONG, -2, "log.local.retention.bytes", -2),
    "local.retention.ms": _integer(_LONG, -2, "log.local.retention.ms", -2),
    "magnetar.delay.headers.enable": _boolean(),
    "max.compaction.lag.ms": _integer(_LONG, INT64_MAX, "log.cleaner.max.compaction.lag.ms", 1),
    "max.decompressed.message.bytes": _integer(
        _INT, 2_147_483_639, "max.decompressed.message.bytes"
    ),
    "max.message.bytes": _integer(_INT, "", "message.max.bytes"),
    "message.downconversion.enable": _boolean(),
    "message.format.version": Definition(
        Type.STRING, lambda x: x if _matches(r"[-.\w]{1,20}", x) else None, "a version", "3.0-IV1"
    ),
    "message.timestamp.after.max.ms": _integer(
        _LONG, INT64_MAX, "log.message.timestamp.after.max.ms"
    ),
    "message.timestamp.before.max.ms": _integer(
        _LONG, INT64_MAX, "log.message.timestamp.before.max.ms"
    ),
    "message.timestamp.type": _one_of(
        "CreateTime LogAppendTime", "CreateTime", "log.message.timestamp.type"
    ),
    "min.cleanable.dirty.ratio": Definition(
        Type.DOUBLE, _ratio, "a number from 0 to 1", "0.5", "log.cleaner.min.cleanable.ratio"
    ),
    "min.compaction.lag.ms": _integer(_LONG, 0, "log.cleaner.min.compaction.lag.ms"),
    "min.insync.replicas": _integer(_INT, 1, "min.insync.replicas"),
    "preallocate": _boolean("log.preallocate"),
    "remote.copy.lag.bytes": _integer(_LONG, -1, "log.remote.copy.lag.bytes", -1),
    "remote.copy.lag.ms": _integer(_LONG, 0, "log.remote.copy.lag.ms", -1),
    "remote.log.copy.disable": _boolean(),
    "remote.log.delete.on.disable": _boolean(),
    "remote.storage.enable": _boolean(),
    "retention.bytes": _integer(_LONG, "", "log.retention.bytes", -INT64_MAX - 1),
    "retention.ms": _integer(_LONG, "", "", -1),
    "segment.bytes": _integer(_INT, "", "log.segment.bytes"),
    "segment.index.bytes": _integer(_INT, 10_485_760, "log.index.size.max.bytes"),
    "segment.jitter.ms": _integer(_LONG, 0, ""),
    "segment.ms": _integer(_LONG, "", ""),
    "unclean.leader.election.enable": _boolean("unclean.leader.election.enable"),
}


def parsed(name: str, text: str | None) -> str:
    """Return a value as Kafka reports it. Raises Refusal for an unknown config or a bad value."""
    if (definition := DEFINITIONS.get(name)) is None:
        near = get_close_matches(name[:100], DEFINITIONS, n=1)
        remedy = f"did you mean {near[0]}?" if near else "describe a topic's configs for the names"
        raise Refusal(KafkaCode.INVALID_CONFIG, f"unknown topic config {quoted(name)}; {remedy}")
    if text is None or (value := definition.parse(text.strip())) is None:
        shown = "null" if text is None else quoted(text)
        raise Refusal(
            KafkaCode.INVALID_CONFIG, f"invalid value {shown} of {name}; use {definition.expected}"
        )
    return value
