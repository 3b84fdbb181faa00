"""A topic's configs during the copy and after it."""

from collections.abc import Mapping
from typing import Final, NamedTuple

MAX_BATCH_BYTES: Final = 25_000_000
"""Just below the most that Magnetar accepts."""
_NO_LIMIT: Final = str(2**63 - 1)
DURING_COPY: Final = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "max.message.bytes": str(MAX_BATCH_BYTES),
    "message.timestamp.type": "CreateTime",
    "message.timestamp.before.max.ms": _NO_LIMIT,
    "message.timestamp.after.max.ms": _NO_LIMIT,
}
"""With these, a topic accepts every record, keeps its timestamp, and deletes nothing."""
_BEHAVIOUR: Final = frozenset(
    {
        *DURING_COPY,
        "compression.type",
        "compression.gzip.level",
        "compression.lz4.level",
        "compression.zstd.level",
        "delete.retention.ms",
        "max.compaction.lag.ms",
        "max.decompressed.message.bytes",
        "min.cleanable.dirty.ratio",
        "min.compaction.lag.ms",
        "min.insync.replicas",
    }
)
"""The configs that move even if a topic inherits them from Kafka's brokers."""
_STORAGE: Final = ("segment.bytes", "segment.ms", "remote.storage.enable")
_TIERING: Final = ("local.retention.", "remote.copy.lag.", "remote.log.")


class Config(NamedTuple):
    """An effective value, and whether it is set for the topic itself."""

    value: str
    is_own: bool


def after_move(source: Mapping[str, Config], overrides: Mapping[str, str]) -> dict[str, str]:
    """Return those of Kafka's configs that have an effect in Magnetar."""
    is_tiered = any(
        name == "remote.storage.enable" and overrides.get(name, config.value) == "true"
        for name, config in source.items()
    )
    wanted = {
        name: config.value
        for name, config in source.items()
        if name in _BEHAVIOUR
        or (config.is_own and name in _STORAGE)
        or (is_tiered and name.startswith((*_TIERING, "remote.storage.")))
    }
    if size := wanted.get("max.message.bytes"):
        wanted["max.message.bytes"] = str(min(int(size), MAX_BATCH_BYTES))
    return {**wanted, **overrides}


def differences(found: Mapping[str, Config], wanted: Mapping[str, str]) -> list[str]:
    """Describe each config that does not have the wanted value."""
    values = {name: config.value for name, config in found.items()}
    return [
        f"{name} is {values.get(name, 'missing')} instead of {value}"
        for name, value in wanted.items()
        if values.get(name) != value
    ]
