"""Converts between Kafka's topic configs and policies.

The policy `kafka_configs` stores the configs as a client gave them. Some of them also set another
policy. That policy is what applies, so it is reported if an operator has changed it since.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Container, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from broker.api.refusal import Refusal
from broker.protocols.kafka.errors import Code
from magnetar.abridge import quoted
from tenants.kafka_cleanup import CLEANUP_POLICY as CLEANUP_POLICY
from tenants.kafka_cleanup import DELETES_COMPACTED, LAG_POLICIES, cleanup_policies, stored_configs
from tenants.kafka_replicas import replication_factor
from tenants.policies import (
    INT64_MAX,
    MINUTE_MS,
    OLD_MAX_MESSAGE_SIZE_BYTES,
    SETTINGS,
    UNLIMITED,
    PolicyValue,
    TopicPolicies,
)

STORED: Final = "kafka_configs"
DEFAULT_RETENTION_MINUTES: Final = 7 * 24 * 60
RETENTION_POLICIES: Final = frozenset({"retention_minutes", "retention_bytes"})
MAX_MESSAGE_BYTES: Final = "max.message.bytes"
COMPACTION_THRESHOLD_BYTES: Final = 64 << 20
ENTRY_HEADER_BYTES: Final = 128
"""The most that an entry adds to a batch, which `max.message.bytes` does not count."""

Configs = Mapping[str, str]

_NUMBER: Final = r"\d{1,19}"
_LIMIT: Final = rf"-1|{_NUMBER}"
_BOOL: Final = "true|false"
_BOOLEAN, _STRING, _LONG, _LIST = 1, 2, 5, 7
_BOUNDS: Final = {one.name: (one.minimum or 0, one.maximum or 0) for one in SETTINGS}


class _Mapped(NamedTuple):
    """A config that sets a policy."""

    pattern: str
    policy: str
    to_policy: Callable[[str], int]
    to_config: Callable[[TopicPolicies], object]


def _same(pattern: str, policy: str) -> _Mapped:
    return _Mapped(pattern, policy, int, lambda policies: getattr(policies, policy))


def _retention_ms(policies: TopicPolicies) -> int:
    is_limited = policies.retention_minutes and policies.retention_ms < math.inf
    return int(policies.retention_ms) if is_limited else UNLIMITED


def _cleanup_policy(policies: TopicPolicies) -> str:
    if not policies.compacts:
        return "delete"
    return "compact,delete" if policies.expires_compacted else "compact"


_MAPPED: Final = {
    "retention.ms": _Mapped(
        _LIMIT,
        "retention_minutes",
        lambda text: UNLIMITED if text == "-1" else max(-(-int(text) // MINUTE_MS), 1),
        _retention_ms,
    ),
    "retention.bytes": _same(_LIMIT, "retention_bytes"),
    MAX_MESSAGE_BYTES: _Mapped(
        _NUMBER,
        "max_message_size_bytes",
        lambda text: int(text) + ENTRY_HEADER_BYTES,
        lambda policies: policies.max_message_size_bytes - ENTRY_HEADER_BYTES,
    ),
    "segment.bytes": _same(_NUMBER, "max_ledger_bytes"),
    "segment.ms": _same(_NUMBER, "max_ledger_age_ms"),
    "delete.retention.ms": _same(_NUMBER, "tombstone_retention_ms"),
    "magnetar.delay.headers.enable": _Mapped(
        _BOOL,
        "kafka_delay_headers",
        lambda text: text == "true",
        lambda policies: str(policies.kafka_delay_headers).lower(),
    ),
    CLEANUP_POLICY: _Mapped(
        r"(compact|delete)(\s*,\s*(compact|delete))?",
        "compaction_threshold_bytes",
        lambda text: COMPACTION_THRESHOLD_BYTES * ("compact" in text),
        _cleanup_policy,
    ),
}
_OTHERS: Final = {
    "message.timestamp.type": ("CreateTime|LogAppendTime", "CreateTime"),
    # These two set a policy if the topic is compacted.
    "max.compaction.lag.ms": (_NUMBER, str(INT64_MAX)),
    "min.compaction.lag.ms": (_NUMBER, "0"),
    # The rest have no effect.
    "compression.type": ("producer|uncompressed|gzip|snappy|lz4|zstd", "producer"),
    "compression.gzip.level": (r"-?\d{1,2}", "-1"),
    "compression.lz4.level": (r"\d{1,2}", "9"),
    "compression.zstd.level": (r"-?\d{1,6}", "3"),
    "errors.deadletterqueue.group.enable": (_BOOL, "false"),
    "file.delete.delay.ms": (_NUMBER, "60000"),
    "flush.messages": (_NUMBER, "1"),
    "flush.ms": (_NUMBER, "0"),
    "follower.replication.throttled.replicas": (r"[\d:,* ]*", ""),
    "index.interval.bytes": (_NUMBER, "4096"),
    "leader.replication.throttled.replicas": (r"[\d:,* ]*", ""),
    "local.retention.bytes": (f"-2|{_LIMIT}", "-2"),
    "local.retention.ms": (f"-2|{_LIMIT}", "-2"),
    "max.decompressed.message.bytes": (_NUMBER, "2147483639"),
    "message.downconversion.enable": (_BOOL, "false"),
    "message.format.version": (r"[-.\w]{1,20}", "3.0-IV1"),
    "message.timestamp.after.max.ms": (_NUMBER, str(INT64_MAX)),
    "message.timestamp.before.max.ms": (_NUMBER, str(INT64_MAX)),
    "min.cleanable.dirty.ratio": (r"0?\.\d{1,20}|0|1|1\.0", "0.5"),
    "min.insync.replicas": (_NUMBER, "1"),
    "preallocate": (_BOOL, "false"),
    "remote.copy.lag.bytes": (_LIMIT, "-1"),
    "remote.copy.lag.ms": (_LIMIT, "0"),
    "remote.log.copy.disable": (_BOOL, "false"),
    "remote.log.delete.on.disable": (_BOOL, "false"),
    "remote.storage.enable": ("false", "false"),
    "segment.index.bytes": (_NUMBER, "10485760"),
    "segment.jitter.ms": (_NUMBER, "0"),
    "unclean.leader.election.enable": (_BOOL, "false"),
}
"""The pattern and the default of each config that is not in `_MAPPED`."""


class ProduceRules(NamedTuple):
    """What a topic's configs demand of each batch: keys, and the broker's timestamps."""

    needs_keys: bool
    has_append_times: bool


@lru_cache(1_024)
def parse(stored: str) -> Configs:
    """Return the valid configs in a value of `kafka_configs`, which an operator may have edited."""
    return {name: text for name, text in stored_configs(stored).items() if _is_valid(name, text)}


def _pattern(name: str) -> str | None:
    return _MAPPED[name].pattern if name in _MAPPED else _OTHERS.get(name, (None,))[0]


def _is_valid(name: str, text: str) -> bool:
    return (pattern := _pattern(name)) is not None and bool(re.fullmatch(pattern, text, re.ASCII))


def _policy_value(name: str, text: str) -> int:
    """Return the nearest value that the config's policy can have."""
    low, high = _BOUNDS[_MAPPED[name].policy]
    value = _MAPPED[name].to_policy(text)
    return value if isinstance(value, bool) else min(max(value, low), high)


def check(configs: Configs) -> None:
    """Raise Refusal for an unknown config or an invalid value."""
    for name, text in configs.items():
        if _pattern(name) is None:
            raise Refusal(Code.INVALID_CONFIG, f"unknown topic config {quoted(name)}")
        if not _is_valid(name, text):
            raise Refusal(
                Code.INVALID_CONFIG,
                f"invalid value {quoted(text)} of {name}; it must match {_pattern(name)}",
            )
    max_ms, min_ms = (int(configs.get(name, _OTHERS[name][1])) for name in LAG_POLICIES)
    if max_ms < max(min_ms, 1):
        raise Refusal(
            Code.INVALID_CONFIG,
            f"invalid value {max_ms} of max.compaction.lag.ms; it must be at least 1, and at least"
            f" min.compaction.lag.ms, which is {min_ms}",
        )


def changes_for(
    before: Configs, after: Configs, *, inherits_retention: bool, own: Container[str] = ()
) -> dict[str, PolicyValue | None]:
    """Return the changes of policies that replace a topic's configs. Raises Refusal.

    A topic without `retention.ms` gets Kafka's default, unless it inherits a retention. One that is
    only compacted gets none, so that replaced records are deleted. `own` names the policies that
    are set for the topic.
    """
    check(after)
    stored = json.dumps(after, sort_keys=True, separators=(",", ":")) if after else None
    changes: dict[str, PolicyValue | None] = {STORED: stored}
    for name, mapped in _MAPPED.items():
        if before.get(name) != after.get(name):
            changes[mapped.policy] = _policy_value(name, after[name]) if name in after else None
    if _is_only_compacted(after):
        if "retention_minutes" in changes or not _is_only_compacted(before):
            changes["retention_minutes"] = 0
    elif "retention_minutes" in changes or _is_only_compacted(before):
        default = None if inherits_retention else DEFAULT_RETENTION_MINUTES
        given = after.get("retention.ms")
        changes["retention_minutes"] = _policy_value("retention.ms", given) if given else default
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
        for name in (DELETES_COMPACTED, *LAG_POLICIES.values()):  # an operator may have set them
            if name in own and name not in new:
                changes[name] = None
    return changes


def _is_only_compacted(configs: Configs) -> bool:
    return "delete" not in configs.get(CLEANUP_POLICY, "delete")


def in_effect(policies: TopicPolicies) -> dict[str, str]:
    """Return the configs that a client has set, without those that a policy has overridden."""
    stored = parse(policies.kafka_configs)
    is_unretained = _is_only_compacted(stored) and not policies.retention_minutes
    wanted = cleanup_policies(stored)

    def is_in_effect(name: str, text: str) -> bool:
        if (policy := LAG_POLICIES.get(name, "")) in policies.set_for_topic:
            return bool(wanted.get(policy, 0) == getattr(policies, policy))
        if name == MAX_MESSAGE_BYTES:
            return _is_size_in_effect(text, policies.max_message_size_bytes)
        return (
            name not in _MAPPED
            or (name == "retention.ms" and is_unretained)
            or _policy_value(name, text) == getattr(policies, _MAPPED[name].policy)
        )

    return {name: text for name, text in stored.items() if is_in_effect(name, text)}


@lru_cache(1_024)
def _is_size_in_effect(text: str, policy_bytes: int) -> bool:
    wanted_bytes = _policy_value(MAX_MESSAGE_BYTES, text)
    return policy_bytes in (wanted_bytes, min(wanted_bytes, OLD_MAX_MESSAGE_SIZE_BYTES))


def max_batch_bytes(policies: TopicPolicies) -> int:
    """Return the size of the largest batch that a topic accepts: `max.message.bytes` in force."""
    max_bytes = policies.max_message_size_bytes - ENTRY_HEADER_BYTES
    text = parse(policies.kafka_configs).get(MAX_MESSAGE_BYTES)
    if text is not None and _is_size_in_effect(text, policies.max_message_size_bytes):
        return min(int(text), max_bytes)
    return max_bytes


def all_configs(policies: TopicPolicies) -> dict[str, str]:
    """Return every config of a topic: as set, or else from its policies, or else the default."""
    derived = {name: str(one.to_config(policies)) for name, one in _MAPPED.items()}
    lags_ms = {name: getattr(policies, policy) for name, policy in LAG_POLICIES.items()}
    derived |= {name: str(lag_ms) for name, lag_ms in lags_ms.items() if lag_ms}
    defaults = {name: default for name, (_, default) in _OTHERS.items()}
    limit = {MAX_MESSAGE_BYTES: str(max_batch_bytes(policies))}
    return dict(sorted((defaults | derived | in_effect(policies) | limit).items()))


def type_of(name: str, text: str) -> int:
    """Return Kafka's number for the type of a config."""
    if name == CLEANUP_POLICY:
        return _LIST
    return (
        _LONG
        if re.fullmatch(r"-?\d+", text)
        else _BOOLEAN
        if re.fullmatch(_BOOL, text)
        else _STRING
    )


def produce_rules(policies: TopicPolicies) -> ProduceRules:
    configs = parse(policies.kafka_configs)
    return ProduceRules(
        bool(policies.compaction_threshold_bytes) and "compact" in configs.get(CLEANUP_POLICY, ""),
        configs.get("message.timestamp.type") == "LogAppendTime",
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
