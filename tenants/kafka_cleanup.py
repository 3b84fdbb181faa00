"""The policies that follow from Kafka's `cleanup.policy` and its two compaction lags.

Release 0.3.0 stored these configs without setting the policies. They are not added to its topics
at the upgrade, because they would delete messages.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final

from tenants.policies import MAX_LAG_MS, PolicyValue, TopicPolicies

CLEANUP_POLICY: Final = "cleanup.policy"
DELETES_COMPACTED: Final = "retention_deletes_compacted"
LAG_POLICIES: Final = {
    "max.compaction.lag.ms": "compaction_max_lag_ms",
    "min.compaction.lag.ms": "compaction_min_lag_ms",
}


def stored_configs(stored: str) -> dict[str, str]:
    """Return the configs in a value of `kafka_configs`, which an operator may have edited."""
    try:
        found = json.loads(stored)
    except (ValueError, RecursionError):
        return {}
    items = found.items() if isinstance(found, dict) else ()
    return {name: text for name, text in items if isinstance(text, str)}


def cleanup_policies(configs: Mapping[str, str]) -> dict[str, PolicyValue]:
    """Return the policies that these configs turn on."""
    cleanup, found = configs.get(CLEANUP_POLICY, ""), dict[str, PolicyValue]()
    if "delete" in cleanup:
        found[DELETES_COMPACTED] = True
    if "compact" in cleanup:
        for config, policy in LAG_POLICIES.items():
            text = configs.get(config, "")
            lag_ms = int(text) if text.isascii() and text.isdigit() and len(text) < 20 else 0
            if policy == "compaction_min_lag_ms":
                lag_ms = min(lag_ms, MAX_LAG_MS)
            if 0 < lag_ms <= MAX_LAG_MS:  # Kafka writes "never" as the largest number
                found[policy] = lag_ms
    return found


def missing_policies(policies: TopicPolicies) -> dict[str, PolicyValue]:
    """Return the policies that a topic's stored configs ask for, and that it does not have."""
    return {
        name: value
        for name, value in cleanup_policies(stored_configs(policies.kafka_configs)).items()
        if name not in policies.set_for_topic and getattr(policies, name) != value
    }
