"""Features of Pulsar that Magnetar lacks, recognised by the paths that its tools call."""

from __future__ import annotations

import re
from typing import Final

_OWNER: Final = re.compile(
    r"/admin/v\d/(namespaces/[^/]+/[^/]+/|(non-)?persistent/[^/]+/[^/]+/[^/]+/)?"
)
"""The start of a path, with the names that users choose."""

FEATURES: Final = {
    r"schema": "schemas",
    r"functions|sources|sinks|packages|worker": "functions and connectors",
    r"offload|removeOffload": "offloading",
    r"compaction": "compaction",
    r"transactions": "transactions",
    r"brokers/configuration": "changing a broker's settings while it runs",
    r"properties|property/": "properties of namespaces",
    r"permissions/[^/]+/|subscriptionAuthMode": "grants on single subscriptions",
    r"subscriptionExpirationTime|inactiveTopicPolicies": "deleting what is inactive",
    r"autoSubscriptionCreation|delayedDelivery|deduplicationSnapshotInterval|encryptionRequired"
    r"|persistence/bookieAffinity": "this policy",
}
"""By what follows `_OWNER`."""


def missing_feature(path: str) -> str | None:
    """The feature that a path without a route belongs to, if it is one of Pulsar's."""
    owner = _OWNER.match(path)
    rest = path[owner.end() :] if owner else ""
    return next((name for start, name in FEATURES.items() if re.match(start, rest)), None)
