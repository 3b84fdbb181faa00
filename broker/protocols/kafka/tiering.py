"""Converts between Kafka's configs of tiered storage and the policies of offloading.

With a local retention, a ledger is uploaded when that ends, and the bookies' copy goes at once.
Without one, it is uploaded when it is closed, and the bookies keep their copy.
"""

from collections.abc import Mapping
from typing import Final

from broker.api.refusal import Refusal
from broker.protocols.kafka.config_values import DEFINITIONS
from broker.protocols.kafka.errors import KafkaCode
from tenants.kafka_cleanup import CLEANUP_POLICY
from tenants.policies import INT64_MAX, UNLIMITED, TopicPolicies

ENABLE: Final = "remote.storage.enable"
COPY_DISABLE: Final = "remote.log.copy.disable"
DELETE_ON_DISABLE: Final = "remote.log.delete.on.disable"
SAME_AS_RETENTION: Final = -2
_LAG: Final = "offload_deletion_lag_ms"
_THRESHOLDS: Final = {"ms": "offload_threshold_ms", "bytes": "offload_threshold_bytes"}
_OFF: Final = dict.fromkeys((*_THRESHOLDS.values(), _LAG), UNLIMITED)
_DETAILS: Final = (
    COPY_DISABLE,
    *(f"{name}.{unit}" for name in ("local.retention", "remote.copy.lag") for unit in _THRESHOLDS),
)

Configs = Mapping[str, str]


def _is_set(configs: Configs, name: str) -> bool:
    return configs.get(name) == "true"


def _number(configs: Configs, name: str) -> int:
    return min(int(configs.get(name, DEFINITIONS[name].default)), INT64_MAX)


def _policies(configs: Configs) -> dict[str, int]:
    """Return the policies of configs that enable tiered storage."""
    if _is_set(configs, COPY_DISABLE):
        return _OFF
    local = {y: _number(configs, f"local.retention.{x}") for x, y in _THRESHOLDS.items()}
    if max(local.values()) >= 0:
        return {name: max(value, UNLIMITED) for name, value in local.items()} | {_LAG: 0}
    return _OFF | {y: _number(configs, f"remote.copy.lag.{x}") for x, y in _THRESHOLDS.items()}


def changes_for(before: Configs, after: Configs, has_store: bool) -> Mapping[str, int | None]:
    """Return the changes of policies. Without a store, `false` is only stored."""
    if _is_set(after, ENABLE):
        return _policies(after)
    changes: dict[str, int | None] = {}
    if ENABLE in before:
        changes = dict.fromkeys(_OFF if _is_set(before, ENABLE) else _THRESHOLDS.values())
    if ENABLE in after and has_store:  # so that the topic inherits no threshold
        changes |= dict.fromkeys(_THRESHOLDS.values(), UNLIMITED)
    return changes


def completed(before: Configs, after: Configs, policies: TopicPolicies) -> Configs:
    """Add `remote.storage.enable` if a config needs it, and only a policy has turned it on."""
    has_details = any(after.get(x, y := DEFINITIONS[x].default) != y for x in _DETAILS)
    is_implied = policies.offloads and has_details and ENABLE not in {*before, *after}
    return {**after, ENABLE: "true"} if is_implied else after


def overridden(stored: Configs, policies: TopicPolicies) -> tuple[str, ...]:
    """Return the names of the configs that do not apply, because the policies differ."""
    if _is_set(stored, ENABLE):
        applies = all(getattr(policies, x) == y for x, y in _policies(stored).items())
    else:
        applies = not policies.offloads
    return () if applies else (ENABLE, *_DETAILS)


def derived(policies: TopicPolicies) -> dict[str, str]:
    """Return the configs that say what the policies do."""
    lag_ms, found = policies.offload_deletion_lag_ms, {ENABLE: str(policies.offloads).lower()}
    if UNLIMITED not in (lag_ms, policies.offload_threshold_ms):
        found["local.retention.ms"] = str(min(policies.offload_threshold_ms + lag_ms, INT64_MAX))
    if UNLIMITED not in (lag_ms, policies.offload_threshold_bytes):
        found["local.retention.bytes"] = str(policies.offload_threshold_bytes)
    return found


def is_turned_off(before: Configs, after: Configs) -> bool:
    return _is_set(before, ENABLE) and not _is_set(after, ENABLE)


def check(before: Configs, after: Configs, inherited: Configs, *, has_store: bool) -> None:
    """Raise Refusal where Kafka does. `inherited` has the retention and the cleanup policy."""
    if is_turned_off(before, after) and not _is_set(after, DELETE_ON_DISABLE):
        raise _invalid(
            f"cannot turn {ENABLE} off without {DELETE_ON_DISABLE}=true; to keep the offloaded"
            f" records and only stop uploads, set {COPY_DISABLE}=true instead"
        )
    if not _is_set(after, ENABLE):
        return
    if not (has_store or _is_set(before, ENABLE)):
        raise _invalid(
            f"cannot set {ENABLE}=true: tiered storage is disabled, because this broker has no"
            " object store; start all brokers with --object-store"
        )
    configs = {**inherited, **after}
    if "compact" in configs[CLEANUP_POLICY]:
        raise _invalid(f"{ENABLE}=true does not support compaction; use {CLEANUP_POLICY}=delete")
    for unit in _THRESHOLDS:
        _check_retention(configs, unit)


def _check_retention(configs: Configs, unit: str) -> None:
    name, local_name, lag_name = (
        f"{x}.{unit}" for x in ("retention", "local.retention", "remote.copy.lag")
    )
    total, local = _number(configs, name), _number(configs, local_name)
    local = total if local == SAME_AS_RETENTION else local
    if total >= 0 and not 0 <= local <= total:
        raise _invalid(f"invalid value {local} of {local_name}; use 0 to {name}, which is {total}")
    if _is_set(configs, COPY_DISABLE) and local != total:
        raise _invalid(
            f"invalid value {local} of {local_name}; with {COPY_DISABLE}=true, use -2 or {name},"
            f" which is {total}"
        )
    if 0 <= local < (lag := _number(configs, lag_name)):
        raise _invalid(
            f"invalid value {lag} of {lag_name}; use at most {local_name}, which is {local}"
        )


def _invalid(text: str) -> Refusal:
    return Refusal(KafkaCode.INVALID_CONFIG, text)
