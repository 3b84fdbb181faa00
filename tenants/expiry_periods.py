"""Notes when the period starts after which unused topics and subscriptions are deleted.

The time is stored with the policies, so that it also holds for topics that are not loaded.
"""

from dataclasses import replace
from typing import Any, Final

from magnetar.errors import NotFound
from metadata.tenants import NamespaceRecord, PoliciesRecord, PolicyRepository
from tenants.policies import EXPIRY_SUSPENDED

SUBSCRIPTION_EXPIRY: Final = "subscription_expiry_ms"
TOPIC_EXPIRY: Final = "delete_inactive_topics"


def with_policies[Record: (NamespaceRecord, PoliciesRecord)](
    record: Record, policies: dict[str, Any], *, inherited: dict[str, Any], now_ms: int
) -> Record:
    """Return the record with new policies. `inherited` has those of the wider levels."""
    before = {**inherited, **record.policies}
    after = {**inherited, **policies}
    resumes = before.get(EXPIRY_SUSPENDED) and not after.get(EXPIRY_SUSPENDED)
    period_starts_ms = {
        name: now_ms
        for name in (SUBSCRIPTION_EXPIRY, TOPIC_EXPIRY)
        if resumes or (after.get(name) and not before.get(name))
    }
    return replace(
        record, policies=policies, period_starts_ms={**record.period_starts_ms, **period_starts_ms}
    )


async def restart_period(policies: PolicyRepository, topic: str, policy: str, time_ms: int) -> None:
    """Let a policy's period start no earlier than this, for one topic. Raises MetadataError."""
    version: int | None
    try:
        record, version = await policies.get_topic(topic)
    except NotFound:
        record = PoliciesRecord()
        version = None
    starts_ms = {**record.period_starts_ms, policy: time_ms}
    await policies.put_topic(topic, replace(record, period_starts_ms=starts_ms), version)
