"""Converts between Kafka's topic configs and policies.

The policy `kafka_configs` stores the configs as a client gave them. Some of them also set another
policy. That policy is what applies, so it is reported if an operator has changed it since.
"""

import json
import math
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from broker.api.refusal import Refusal
from broker.protocols.kafka import tiering
from broker.protocols.kafka.config_values import DEFINITIONS, Type, parsed
from broker.protocols.kafka.errors import KafkaCode
from tenants.kafka_cleanup import CLEANUP_POLICY as CLEANUP_POLICY
from tenants.kafka_cleanup import (
    DELETES_COMPACTED,
    DIRTY_PERCENT,
    LAG_POLICIES,
    cleanup_policies,
    stored_configs,
)
from tenants.kafka_replicas import replication_factor
from tenants.policies import (
    CREATED_BY_KAFKA,
    INT64_MAX,
    KAFKA_RETENTION_MINUTES,
    MINUTE_MS,
    OLD_MAX_MESSAGE_SIZE_BYTES,
    SETTINGS,
    UNLIMITED,
    PolicyValue,
    TopicPolicies,
)

STORED: Final = "kafka_configs"
RETENTION_POLICIES: Final = frozenset({"retention_minutes", "retention_bytes"})
MAX_MESSAGE_BYTES: Final = "max.message.bytes"
COMPACTION_THRESHOLD_BYTES: Final = 64 << 20
ENTRY_HEADER_BYTES: Final = 128
"""The most that an entry adds to a batch, which `max.message.bytes` does not count."""
BROKER_TYPES: Final = {
    "auto.create.topics.enable": Type.BOOLEAN,
    "default.replication.factor": Type.INT,
    "log.cleanup.policy": Type.LIST,
    "log.message.timestamp.type": Type.STRING,
    "message.max.bytes": Type.INT,
    "num.partitions": Type.INT,
}

Configs = Mapping[str, str]

_BOUNDS: Final = {one.name: (one.minimum or 0, one.maximum or 0) for one in SETTINGS}


class _Mapped(NamedTuple):
    """A config that sets a policy."""

    policy: str
    to_policy: Callable[[str], int]
    to_config: Callable[[TopicPolicies], object]


def _same(policy: str) -> _Mapped:
    return _Mapped(policy, int, lambda policies: getattr(policies, policy))


def _retention_ms(policies: TopicPolicies) -> int:
    return int(policies.retention_ms) if policies.retention_ms < math.inf else UNLIMITED


def max_batch_bytes(policies: TopicPolicies) -> int:
    """Return the size of the largest batch that a topic accepts: `max.message.bytes` in force."""
    return produce_rules(policies).max_bytes


def _cleanup_policy(policies: TopicPolicies) -> str:
    if not policies.compacts:
        return "delete"
    return "compact,delete" if policies.expires_compacted else "compact"


_MAPPED: Final = {
    "retention.ms": _Mapped(
        "retention_minutes",
        lambda text: UNLIMITED if text == "-1" else max(-(-int(text) // MINUTE_MS), 1),
        _retention_ms,
    ),
    "retention.bytes": _same("retention_bytes"),
    MAX_MESSAGE_BYTES: _Mapped(
        "max_message_size_bytes", lambda text: int(text) + ENTRY_HEADER_BYTES, max_batch_bytes
    ),
    "segment.bytes": _same("max_ledger_bytes"),
    "segment.ms": _same("max_ledger_age_ms"),
    "delete.retention.ms": _same("tombstone_retention_ms"),
    "magnetar.delay.headers.enable": _Mapped(
        "kafka_delay_headers",
        lambda text: text == "true",
        lambda policies: str(policies.kafka_delay_headers).lower(),
    ),
    CLEANUP_POLICY: _Mapped(
        "compaction_threshold_bytes",
        lambda text: COMPACTION_THRESHOLD_BYTES * ("compact" in text),
        _cleanup_policy,
    ),
}
_DEFAULTS: Final = {name: one.default for name, one in DEFINITIONS.items()}


class ProduceRules(NamedTuple):
    """What a topic's configs demand of each batch. None means no limit, or no change."""

    needs_keys: bool = False
    has_append_times: bool = False
    max_bytes: int = INT64_MAX
    has_own_max: bool = False
    """Whether a config has set `max_bytes`, which then counts only after compression."""
    max_decompressed_bytes: int | None = None
    max_before_ms: int | None = None
    max_after_ms: int | None = None
    compression: str | None = None
    compression_level: int = 0


@lru_cache(1_024)
def parse(stored: str) -> Configs:
    """Return the valid configs in a value of `kafka_configs`, which an operator may have edited."""
    found = {}
    for name, text in stored_configs(stored).items():
        with suppress(Refusal):
            found[name] = parsed(name, text)
    return found


def _policy_value(name: str, text: str) -> int:
    """Return the nearest value that the config's policy can have."""
    low, high = _BOUNDS[_MAPPED[name].policy]
    value = _MAPPED[name].to_policy(text)
    return value if isinstance(value, bool) else min(max(value, low), high)


def checked(given: Mapping[str, str | None]) -> dict[str, str]:
    """Return configs as Kafka reports them. Raises Refusal for an unknown or invalid one."""
    configs = {name: parsed(name, text) for name, text in given.items()}
    max_ms, min_ms = (int(configs.get(name, _DEFAULTS[name])) for name in LAG_POLICIES)
    if max_ms < min_ms:
        raise Refusal(
            KafkaCode.INVALID_CONFIG,
            f"invalid value {max_ms} of max.compaction.lag.ms; it must be at least"
            f" min.compaction.lag.ms, which is {min_ms}",
        )
    return configs


def _mapped_policies(configs: Configs) -> dict[str, int]:
    found = {
        x.policy: _policy_value(name, configs[name])
        for name, x in _MAPPED.items()
        if name in configs
    }
    if not (cleanup := configs.get(CLEANUP_POLICY, "delete")):
        found |= dict.fromkeys(sorted(RETENTION_POLICIES), UNLIMITED)
    elif "delete" not in cleanup:
        found["retention_minutes"] = 0  # so that replaced records are deleted
    return found


def changes_for(
    before: Configs,
    after: Configs,
    *,
    inherits_retention: bool,
    own: Container[str] = (),
    has_store: bool = False,
) -> dict[str, PolicyValue | None]:
    """Return the changes of policies that replace a topic's configs. Raises Refusal.

    A topic without `retention.ms` gets Kafka's default, unless it inherits a retention. `own` names
    the policies that are set for the topic.
    """
    after = checked(after)
    stored = json.dumps(after, sort_keys=True, separators=(",", ":")) if after else None
    changes: dict[str, PolicyValue | None] = {STORED: stored}
    old, new = _mapped_policies(before), _mapped_policies(after)
    changes |= {name: new.get(name) for name in old | new if old.get(name) != new.get(name)}
    if changes.get("retention_minutes", 0) is None and not inherits_retention:
        changes[CREATED_BY_KAFKA] = True
    changes.update(tiering.changes_for(before, after, has_store))
    return changes | _cleanup_changes(before, after, own)


def _cleanup_changes(
    before: Configs, after: Configs, own: Container[str]
) -> dict[str, PolicyValue | None]:
    old, new = cleanup_policies(before), cleanup_policies(after)
    if CLEANUP_POLICY in before and CLEANUP_POLICY not in after:
        new[DELETES_COMPACTED] = True  # the default is `delete`
    changes: dict[str, PolicyValue | None] = {
        name: new.get(name)
        for name in old | new
        if old.get(name) != new.get(name) or name not in own
    }
    if after.get(CLEANUP_POLICY, "delete") != before.get(CLEANUP_POLICY, "delete"):
        for name in (DELETES_COMPACTED, DIRTY_PERCENT, *LAG_POLICIES.values()):
            if name in own and name not in new:  # an operator has set it
                changes[name] = None
    return changes


def in_effect(policies: TopicPolicies) -> dict[str, str]:
    """Return the configs that a client has set, without those that a policy has overridden."""
    stored = parse(policies.kafka_configs)
    wanted = cleanup_policies(stored) | _mapped_policies(stored)
    overridden = tiering.overridden(stored, policies)

    def is_in_effect(name: str, text: str) -> bool:
        if (policy := LAG_POLICIES.get(name, "")) in policies.set_for_topic:
            return bool(wanted.get(policy, 0) == getattr(policies, policy))
        if name == MAX_MESSAGE_BYTES:
            return _is_size_in_effect(text, policies.max_message_size_bytes)
        if name not in _MAPPED:
            return name not in overridden
        policy = _MAPPED[name].policy
        return getattr(policies, policy) in (wanted[policy], _policy_value(name, text))

    return {name: text for name, text in stored.items() if is_in_effect(name, text)}


def _is_size_in_effect(text: str, policy_bytes: int) -> bool:
    wanted_bytes = _policy_value(MAX_MESSAGE_BYTES, text)
    return policy_bytes in (wanted_bytes, min(wanted_bytes, OLD_MAX_MESSAGE_SIZE_BYTES))


def all_configs(policies: TopicPolicies) -> dict[str, str]:
    """Return every config of a topic: as set, or else from its policies, or else the default."""
    derived = {name: str(one.to_config(policies)) for name, one in _MAPPED.items()}
    lags_ms = {name: getattr(policies, policy) for name, policy in LAG_POLICIES.items()}
    derived |= {name: str(lag_ms) for name, lag_ms in lags_ms.items() if lag_ms}
    if "delete" not in (own := in_effect(policies)).get(CLEANUP_POLICY, "delete"):
        derived["retention.ms"] = str(KAFKA_RETENTION_MINUTES * MINUTE_MS)  # it has no effect
    limit = {MAX_MESSAGE_BYTES: derived[MAX_MESSAGE_BYTES]}
    return _DEFAULTS | derived | tiering.derived(policies) | own | limit


def without_own(policies: TopicPolicies, own: Container[str]) -> dict[str, str]:
    """Return the retention and cleanup policy that a topic has without the configs in `own`."""
    now, defaults = (
        all_configs(policies),
        {
            "retention.ms": str(KAFKA_RETENTION_MINUTES * MINUTE_MS),
            "retention.bytes": str(UNLIMITED),
            CLEANUP_POLICY: "delete",
        },
    )
    if policies.is_default("retention_minutes") and not policies.kept_by_size:
        now["retention.ms"] = defaults["retention.ms"]  # as soon as a client writes or reads
    return {name: default if name in own else now[name] for name, default in defaults.items()}


def produce_rules(policies: TopicPolicies) -> ProduceRules:
    return _produce_rules(
        policies.kafka_configs,
        bool(policies.compaction_threshold_bytes),
        policies.max_message_size_bytes,
    )


@lru_cache(1_024)
def _produce_rules(stored: str, compacts: bool, max_entry_bytes: int) -> ProduceRules:
    configs = parse(stored)

    def limit(name: str) -> int | None:
        return int(configs[name]) if name in configs and configs[name] != _DEFAULTS[name] else None

    max_bytes, text = max_entry_bytes - ENTRY_HEADER_BYTES, configs.get(MAX_MESSAGE_BYTES, "")
    has_own_max = bool(text) and _is_size_in_effect(text, max_entry_bytes)
    compression = configs.get("compression.type", "producer")
    return ProduceRules(
        needs_keys=compacts and "compact" in configs.get(CLEANUP_POLICY, ""),
        has_append_times=configs.get("message.timestamp.type") == "LogAppendTime",
        max_bytes=min(int(text), max_bytes) if has_own_max else max_bytes,
        has_own_max=has_own_max,
        max_decompressed_bytes=limit("max.decompressed.message.bytes"),
        max_before_ms=limit("message.timestamp.before.max.ms"),
        max_after_ms=limit("message.timestamp.after.max.ms"),
        compression=None if compression == "producer" else compression,
        compression_level=int({**_DEFAULTS, **configs}.get(f"compression.{compression}.level", 0)),
    )


def broker_configs(policies: TopicPolicies) -> dict[str, str]:
    """Return the broker configs that tools read, given the policies of a new topic."""
    topic = all_configs(policies)
    return {
        "auto.create.topics.enable": str(policies.auto_create_topics).lower(),
        "default.replication.factor": str(replication_factor(policies)),
        "log.cleanup.policy": topic[CLEANUP_POLICY],
        "log.message.timestamp.type": topic["message.timestamp.type"],
        "message.max.bytes": topic[MAX_MESSAGE_BYTES],
        "num.partitions": str(max(policies.auto_create_partitions, 1)),
    }
