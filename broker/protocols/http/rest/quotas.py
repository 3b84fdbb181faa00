"""Converts backlog quotas between Pulsar's format and Magnetar's policies.

Pulsar has a size quota and an age quota. Each quota has its own action, which is taken when the
backlog exceeds the quota. Magnetar has the same two quotas, but they share one action.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from broker.protocols.http.rest.models import BacklogQuota, QuotaPolicy, QuotaType
from magnetar.errors import InvalidArgument
from tenants.policies import UNLIMITED, BacklogQuotaPolicy, PolicyValue

POLICY: Final = "backlog_quota_policy"
POLICIES: Final[dict[QuotaPolicy, str]] = {
    "producer_request_hold": BacklogQuotaPolicy.PRODUCER_HOLD,
    "producer_exception": BacklogQuotaPolicy.PRODUCER_REJECT,
    "consumer_backlog_eviction": BacklogQuotaPolicy.EVICT_OLDEST,
}
LIMITS: Final[dict[QuotaType, str]] = {
    "destination_storage": "backlog_quota_bytes",
    "message_age": "backlog_quota_age_ms",
}
_OTHER: Final[dict[QuotaType, QuotaType]] = {
    "destination_storage": "message_age",
    "message_age": "destination_storage",
}

PolicyValues = Mapping[str, PolicyValue]
QuotaChanges = dict[str, int | str | None]


def quotas_of(found: PolicyValues) -> dict[QuotaType, BacklogQuota]:
    """Return the backlog quotas that are set, by type."""
    ours = found.get(POLICY, BacklogQuotaPolicy.PRODUCER_HOLD)
    policy = next(name for name, value in POLICIES.items() if value == ours)
    quotas: dict[QuotaType, BacklogQuota] = {}
    if "backlog_quota_bytes" in found:
        size = int(found["backlog_quota_bytes"])
        quotas["destination_storage"] = BacklogQuota(
            limit_size=size, limit=size, limit_time=-1, policy=policy
        )
    if "backlog_quota_age_ms" in found:
        age_ms = int(found["backlog_quota_age_ms"])
        quotas["message_age"] = BacklogQuota(
            limit_size=-1,
            limit=-1,
            limit_time=-(-age_ms // 1_000) if age_ms > 0 else age_ms,
            policy=policy,
        )
    return quotas


def quota_changes(kind: QuotaType, wanted: BacklogQuota, own: PolicyValues) -> QuotaChanges:
    """Return the policy changes that set a backlog quota.

    `own` holds the policies that are already set on the namespace or topic itself. Raises
    InvalidArgument.
    """
    size = wanted.limit if wanted.limit_size is None else wanted.limit_size
    by_age = kind == "message_age"
    field, limit, other = (
        ("limitTime", wanted.limit_time, size) if by_age else ("limitSize", size, wanted.limit_time)
    )
    if limit is None or (limit <= 0 < (other or 0)):
        raise InvalidArgument(
            f"invalid backlog quota: a quota of type {kind} needs {field}; if you meant the other"
            f" kind of quota, use backlogQuotaType {_OTHER[kind]}"
        )
    policy = POLICIES[wanted.policy]
    if by_age:
        limit = limit * 1_000 if limit > 0 else UNLIMITED  # in Pulsar, 0 turns it off
    elif not limit and policy == BacklogQuotaPolicy.EVICT_OLDEST and own.get(LIMITS[kind]) != 0:
        raise InvalidArgument(
            "a limitSize of 0 would evict every message; give a size, or -1 for no limit"
        )
    return {LIMITS[kind]: limit, POLICY: policy}


def quota_removal(kind: QuotaType, own: PolicyValues) -> QuotaChanges:
    """Return the policy changes that remove the size or age quota of a backlog.

    The two quotas share one policy, which says what happens when a quota is exceeded. That policy
    is removed only if the other quota is not set.
    """
    changes: QuotaChanges = {LIMITS[kind]: None}
    return changes if LIMITS[_OTHER[kind]] in own else {**changes, POLICY: None}


def check_eviction(
    kind: QuotaType,
    changes: QuotaChanges,
    above: Sequence[PolicyValues],
    own: PolicyValues,
    below: Sequence[PolicyValues] = (),
) -> None:
    """Raise InvalidArgument if changing one backlog quota would switch eviction for the other.

    This can happen because the size quota and the age quota share one eviction policy.

    `own` holds the policies of the namespace or topic being changed. `above` holds the inherited
    policies, most general first. For a namespace, `below` holds the policies of its topics.
    """
    after = {name: value for name, value in {**own, **changes}.items() if value is not None}
    other = _OTHER[kind]
    conflicts: set[QuotaType] = set()
    switches = _evicts([*above, own]) != _evicts([*above, after])
    following = [own, *(topic for topic in below if POLICY not in topic)]
    if switches and any(one.get(LIMITS[other], UNLIMITED) != UNLIMITED for one in following):
        conflicts.add(other)
    for topic in ({}, *below):
        conflicts |= _overruled([*above, after, topic]) - _overruled([*above, own, topic])
    if conflicts:
        raise InvalidArgument(
            "conflicting backlog quota policies: this change would also turn eviction on or off"
            f" for the {min(conflicts)} quota, because a topic's size and age quotas share one"
            f" policy; give both quotas the same policy, or change {POLICY} for both at /policies"
        )


def _evicts(levels: Sequence[PolicyValues]) -> bool:
    found = [level[POLICY] for level in levels if POLICY in level]
    return bool(found) and found[-1] == BacklogQuotaPolicy.EVICT_OLDEST


def _overruled(levels: Sequence[PolicyValues]) -> set[QuotaType]:
    """Return the backlog quotas whose eviction setting is overridden by more specific policies.

    `levels` holds the policies of the cluster, the namespace and the topic, in that order.
    """
    found: set[QuotaType] = set()
    for kind, name in LIMITS.items():
        at = max((index for index, level in enumerate(levels) if name in level), default=None)
        if (
            at is not None
            and levels[at][name] != UNLIMITED
            and (_evicts(levels[: at + 1]) != _evicts(levels))
        ):
            found.add(kind)
    return found
