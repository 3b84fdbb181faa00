"""Recognizes the paths of Pulsar features that Magnetar does not support."""

import re
from typing import Final

_OWNER: Final = re.compile(
    r"/admin/v\d/(namespaces/[^/]+/[^/]+/|(non-)?persistent/[^/]+/[^/]+/[^/]+/)?"
)
"""Matches the start of a path, including any tenant, namespace and topic names."""

FEATURES: Final = {
    r"functions|sources|sinks|packages|worker": "functions and connectors",
    r"transactions": "statistics of transactions other than transactionMetadata",
    r"brokers/configuration": "changing a broker's settings while it runs",
    r"permissions/[^/]+/": "grants on single subscriptions",
    r"deduplicationSnapshotInterval": "this policy",
}
"""Feature names, keyed by a pattern for the rest of the path after `_OWNER`."""


def missing_feature(path: str) -> str | None:
    """Return the unsupported Pulsar feature that a path belongs to, or None."""
    owner = _OWNER.match(path)
    rest = path[owner.end() :] if owner else ""
    return next((name for start, name in FEATURES.items() if re.match(start, rest)), None)
