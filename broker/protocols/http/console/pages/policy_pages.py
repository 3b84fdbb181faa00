"""The form for the policies of the cluster, a namespace or a topic, built from the policy table."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from broker.access.rules import PROTECTED_POLICIES, SET_LIMITS, Resource
from broker.protocols.http.console.page import (
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.service.administration import operations as ops
from broker.service.administration.resources import policy_plans
from broker.service.doctor.findings import counted
from magnetar.admin.policy_text import format_policy_value
from magnetar.admin.values import EffectivePolicy, PolicyValue
from magnetar.quantity import size_text
from magnetar.topic import TopicName
from tenants.discarding import discard_reasons
from tenants.errors import PolicyError
from tenants.policies import (
    SETTINGS,
    BacklogQuotaPolicy,
    Level,
    PolicyGroup,
    Setting,
    parse_changes,
)

SCOPE: Final = ("namespace", "topic")
_RETENTION: Final = frozenset({"retention_minutes", "retention_bytes"})
_QUOTA: Final = frozenset({"backlog_quota_bytes", "backlog_quota_age_ms", "backlog_quota_policy"})
_INCOMPLETE: Final = "The figures of some topics are missing."


class PolicyRow(NamedTuple):
    setting: Setting
    value: str
    source: str
    own: str
    """The value that is set at this level, or "" if it is inherited."""
    choices: tuple[str, ...]
    is_editable: bool


def _level(call: PageCall) -> Level:
    return Level.TOPIC if call.topic else Level.NAMESPACE if call.namespace else Level.CLUSTER


def _shown(name: str, value: PolicyValue) -> str:
    return str(value).lower() if isinstance(value, bool) else str(format_policy_value(name, value))


async def _effective(call: PageCall) -> dict[str, EffectivePolicy]:
    resource = call.resource
    found = await call.administration.policies.effective(
        namespace=(resource.tenant, resource.namespace) if call.namespace else None,
        topic=TopicName.parse(call.topic) if call.topic else None,
    )
    return {one.name: one for one in found}


async def _policies(call: PageCall) -> Values:
    level, effective = _level(call), await _effective(call)
    protected: frozenset[str] = frozenset()
    if not await call.may(ops.Operation(SET_LIMITS), Resource()):
        protected = PROTECTED_POLICIES
    wanted, rows = call.text("filter").casefold(), []
    for setting in SETTINGS:
        if wanted in f"{setting.name} {setting.doc} {setting.group}".casefold():
            value = _shown(setting.name, effective[setting.name].value)
            source = effective[setting.name].source
            rows.append(
                PolicyRow(
                    setting,
                    value,
                    source,
                    value if source == level.name.lower() else "",
                    ("true", "false") if setting.type is bool else setting.choices,
                    level <= setting.narrowest and setting.name not in protected,
                )
            )
    groups = {group: [row for row in rows if row.setting.group is group] for group in PolicyGroup}
    return {
        "groups": {group: members for group, members in groups.items() if members},
        "level": level.name.lower(),
    }


def _changes(call: PageCall) -> dict[str, PolicyValue | None]:
    """Return only what the user has edited, so that concurrent changes of other policies stay."""
    return parse_changes(
        f"{name}={text}"
        for name, text in call.form.items()
        if f"was-{name}" in call.form and text.strip() != call.form[f"was-{name}"]
    )


async def _discard_reasons(call: PageCall, changes: Mapping[str, PolicyValue | None]) -> list[str]:
    view, resource = call.administration.policies, call.resource
    levels = [await view.of_cluster()]
    if call.namespace:
        levels.append(await view.of_namespace(resource.tenant, resource.namespace))
    if call.topic:
        levels.append(await view.of_topic(TopicName.parse(call.topic)))
    edit = policy_plans.Edit(levels.pop(), changes)
    inherited = {name: value for level in levels for name, value in level.items()}
    try:
        before = policy_plans.effective(view.defaults, inherited, edit.before)
        return discard_reasons(before, policy_plans.effective(view.defaults, inherited, edit.after))
    except PolicyError:  # the change itself reports it, or repairs it
        return []


async def _ask_if_destructive(call: PageCall) -> Question | None:
    changes, effective = _changes(call), await _effective(call)
    action = changes.get("backlog_quota_policy", effective["backlog_quota_policy"].value)
    drops_backlog = changes.get("message_ttl_ms", 0) != 0 or bool(
        changes.keys() & _QUOTA and action in (None, BacklogQuotaPolicy.EVICT_OLDEST)
    )
    if not drops_backlog and not changes.keys() & _RETENTION:
        if not (reasons := await _discard_reasons(call, changes)):
            return None
        text = f"Messages can be discarded, because {' and '.join(reasons)}. This cannot be undone."
        return Question(f"Change {', '.join(changes)}?", text, "Change")
    usage = await call.administration.cluster.usage(call.namespace and f"{call.namespace}/")
    topics = [one for one in usage.topics if call.topic in ("", one.name)]
    is_known = usage.has_all_topics and all(one.known for one in topics)
    if drops_backlog and is_known:
        backlog = counted(sum(one.total_backlog_messages for one in topics), "unconsumed message")
        text = f"Up to {backlog} can be dropped at once."
    elif drops_backlog:
        text = f"An unknown number of unconsumed messages can be dropped at once. {_INCOMPLETE}"
    elif not is_known:
        text = (
            "An unknown number of messages can be deleted at once, but none that a subscription"
            f" still needs. {_INCOMPLETE}"
        )
    elif call.topic and topics:
        stats = await call.administration.topics.stats(call.topic)
        stored = counted(stats.messages, "stored message")
        text = f"Up to {stored} can be deleted at once, but none that a subscription still needs."
    else:
        stored = size_text(sum(one.storage_bytes for one in topics))
        text = (
            f"Up to {stored} of messages in {counted(len(topics), 'topic')} can be deleted at once,"
            " but none that a subscription still needs."
        )
    return Question(f"Change {', '.join(changes)}?", f"{text} This cannot be undone.", "Change")


async def _save(call: PageCall) -> Done:
    tenants, resource, changes = call.administration.tenants, call.resource, _changes(call)
    namespace, wanted = "" if call.topic else call.namespace, call.query.get("filter")
    page = url("policies", topic=call.topic, namespace=namespace, filter=wanted)
    if not changes:
        return Done(page, "Nothing was changed.")
    if call.topic:
        await tenants.change_topic_policies(TopicName.parse(call.topic), changes)
    elif call.namespace:
        await tenants.change_namespace_policies(resource.tenant, resource.namespace, changes)
    else:
        await tenants.change_cluster_policies(changes)
    return Done(page, f"Saved {', '.join(changes)}.")


PAGES: Final = (
    ConsolePage("policies", ops.Policies.of_namespace, _policies, SCOPE, is_scope_optional=True),
)
ACTIONS: Final = (
    Action(
        "set-policies",
        ops.Tenants.change_namespace_policies,
        _save,
        SCOPE,
        _ask_if_destructive,
        is_scope_optional=True,
    ),
)
