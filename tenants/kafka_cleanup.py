"""The policies that follow from Kafka's `cleanup.policy` and its configs of compaction.

Release 0.3.0 stored these configs without setting the policies. They are not added to its topics
at the upgrade, because they would delete messages.
"""

import json
import math
from collections.abc import Mapping
from typing import Final

from tenants.policies import MAX_LAG_MS, PolicyValue, TopicPolicies

CLEANUP_POLICY: Final = "cleanup.policy"
DELETES_COMPACTED: Final = "retention_deletes_compacted"
DIRTY_PERCENT: Final = "compaction_dirty_percent"
DIRTY_RATIO: Final = "min.cleanable.dirty.ratio"
LAG_POLICIES: Final = {
    "max.compaction.lag.ms": "compaction_max_lag_ms",
    "min.compaction.lag.ms": "compaction_min_lag_ms",
}


def stored_configs(stored: str) -> dict[str, str]:
    """Return the configs in a value of `kafka_configs`, which an operator may have edited."""
    try:
        found = json.loads(stored)
    except ValueError, RecursionError:
        return {}
    items = found.items() if isinstance(found, dict) else ()
    return {name: text for name, text in items if isinstance(text, str)}


def stored_number(configs: Mapping[str, str], name: str, default: int) -> int:
    """Return a config that is not negative, or the default if it is missing or invalid."""
    text = configs.get(name, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 20 else default


def _dirty_percent(text: str) -> int:
    try:
        return min(max(math.ceil(round(100 * float(text), 6)), 1), 100)
    except ValueError, OverflowError:
        return 50


def cleanup_policies(configs: Mapping[str, str]) -> dict[str, PolicyValue]:
    """Return the policies that these configs turn on."""
    cleanup, found = configs.get(CLEANUP_POLICY, ""), dict[str, PolicyValue]()
    if "delete" in cleanup:
        found[DELETES_COMPACTED] = True
    if "compact" in cleanup:
        for config, policy in LAG_POLICIES.items():
            lag_ms = stored_number(configs, config, 0)
            if policy == "compaction_min_lag_ms":
                lag_ms = min(lag_ms, MAX_LAG_MS)
            if 0 < lag_ms <= MAX_LAG_MS:  # Kafka writes "never" as the largest number
                found[policy] = lag_ms
        if not configs.keys().isdisjoint((DIRTY_RATIO, "segment.bytes", "segment.ms")):
            found[DIRTY_PERCENT] = _dirty_percent(configs.get(DIRTY_RATIO, ""))
    return found


def missing_policies(policies: TopicPolicies) -> dict[str, PolicyValue]:
    """Return the policies that a topic's stored configs ask for, and that it does not have."""
    return {
        name: value
        for name, value in cleanup_policies(stored_configs(policies.kafka_configs)).items()
        if name not in policies.set_for_topic and getattr(policies, name) != value
        if name != DIRTY_PERCENT  # it only makes compaction earlier
    }
