"""Notes when a change of policies starts the period after which unused things are deleted.

The time is stored with the policies, so that it also holds for topics that are not loaded.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final, TypeVar

from metadata.tenants import NamespaceRecord, PoliciesRecord
from tenants.policies import EXPIRY_SUSPENDED

SUBSCRIPTION_EXPIRY: Final = "subscription_expiry_ms"
TOPIC_EXPIRY: Final = "delete_inactive_topics"

Record = TypeVar("Record", NamespaceRecord, PoliciesRecord)


def with_policies(
    record: Record, policies: dict[str, Any], *, inherited: dict[str, Any], now_ms: int
) -> Record:
    """Return the record with new policies. `inherited` has those of the wider levels."""
    before = {**inherited, **record.policies}
    after = {**inherited, **policies}
    resumes = before.get(EXPIRY_SUSPENDED) and not after.get(EXPIRY_SUSPENDED)
    turned_on_ms = {
        name: now_ms
        for name in (SUBSCRIPTION_EXPIRY, TOPIC_EXPIRY)
        if resumes or (after.get(name) and not before.get(name))
    }
    return replace(record, policies=policies, turned_on_ms={**record.turned_on_ms, **turned_on_ms})
