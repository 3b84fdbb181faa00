"""Checks policy changes, and orders them so that no state in between discards more messages."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from broker.service.administration.resources.draft import Draft
from magnetar.admin.policy_text import policy_changes
from magnetar.admin.resource_document import Document, KeyPath, Stage, section_of
from magnetar.admin.values import PolicyValue
from magnetar.errors import InvalidArgument, ResourceNotFound
from tenants.discarding import discard_reasons
from tenants.errors import PolicyError
from tenants.policies import (
    SETTINGS,
    UNLIMITED,
    Level,
    TopicPolicies,
    check_names,
    checked_to_store,
)

_TEXT_POLICIES: Final = frozenset(setting.name for setting in SETTINGS if setting.type is str)
_LOCAL_POLICIES: Final = frozenset(setting.name for setting in SETTINGS if setting.local)

Overrides = Mapping[str, PolicyValue]


class Edit(NamedTuple):
    """The stored policies of one level, and those changes of the document that differ from them."""

    before: Overrides
    changes: Mapping[str, PolicyValue | None]

    @property
    def after(self) -> Overrides:
        merged = {**self.before, **self.changes}
        return {name: value for name, value in merged.items() if value is not None}


async def edit_of(
    draft: Draft, path: KeyPath, section: Document, *, stored: Overrides, level: Level
) -> Edit:
    """Return the valid changes among the policies of a section, and report the others."""
    tenant = "" if level is Level.CLUSTER else draft.scope.tenant
    allowed = section_of(draft.document, tenant).get("allowed_clusters", ())
    changes = {}
    for name, text in section.get("policies", {}).items():
        with draft.checking(*path, "policies", name):
            value = _parsed(name, text, level)
            if value == stored.get(name):
                continue
            is_failover = name == "active_cluster" and value and stored.get(name)
            if is_failover or name == "failover_pending":
                raise InvalidArgument(
                    f"a failover changes {name}; run `magnetar admin clusters failover`, or"
                    " correct the file"
                )
            await draft.services.tenants.check_planned(
                tenant, {name: value}, allowed_if_new=allowed
            )
            changes[name] = value
    return Edit(stored, changes)


def _parsed(name: str, text: str | None, level: Level) -> PolicyValue | None:
    check_names([name])
    if text is None:
        return None
    value = text if name in _TEXT_POLICIES else policy_changes([f"{name}={text}"])[name]
    return checked_to_store({name: text if value is None else value}, level)[name]


async def cluster_edit(draft: Draft) -> Edit:
    stored = await draft.services.policies.of_cluster()
    return await edit_of(draft, (), draft.document, stored=stored, level=Level.CLUSTER)


def effective(defaults: TopicPolicies, inherited: Overrides, own: Overrides) -> TopicPolicies:
    """Return the policies that apply. Raises PolicyError if they contradict each other."""
    return _overlaid(defaults, frozenset({**inherited, **own}.items()), frozenset(own))


@lru_cache(maxsize=256)
def _overlaid(
    defaults: TopicPolicies, values: frozenset[tuple[str, PolicyValue]], own: frozenset[str]
) -> TopicPolicies:
    return defaults.overlay(dict(values), own)


def safe_position(defaults: TopicPolicies, inherited: Sequence[Overrides], edit: Edit) -> int:
    """Return the index of the latest inherited state during which an edit can be made.

    All states in between must be valid, and keep what both the first and the last state keep.
    Raises InvalidArgument if the last state is invalid, or if there is no such index.
    """
    last = effective(defaults, inherited[-1], edit.after)
    try:
        first = effective(defaults, inherited[0], edit.before)
    except PolicyError:  # The document repairs a contradiction between levels.
        return len(inherited) - 1
    for position in reversed(range(len(inherited))):
        with suppress(PolicyError):
            states = [
                effective(defaults, state, edit.before) for state in inherited[: position + 1]
            ]
            states += [effective(defaults, state, edit.after) for state in inherited[position:]]
            if not any(
                {*discard_reasons(first, state)} & {*discard_reasons(last, state)}
                for state in states
                if state is not first and state is not last
            ):
                return position
    raise InvalidArgument(
        "its own and its inherited policies cannot change in any order without an invalid state or"
        " a loss of messages in between; first apply a file that sets all final values here"
    )


class Inheritance(NamedTuple):
    """The changes of a namespace's policies, and what its topics inherit meanwhile."""

    exists: bool
    edit: Edit
    stage: Stage
    states: Sequence[Overrides]
    topic_stages: Sequence[Stage]
    """For each state, the stage during which it holds."""


def discard_at_new_peers(
    draft: Draft, inheritance: Inheritance, *, topic: Edit | None = None
) -> str:
    """Say how the policies of the namespace or a topic can discard messages of added peers.

    They replace the policies there, which this cluster does not know yet.
    """

    def clusters_of(inherited: Overrides, own: Overrides) -> set[str]:
        return {*str({**inherited, **own}.get("replication_clusters", "")).split(",")}

    edit = topic or inheritance.edit
    peers = clusters_of(inheritance.states[-1], edit.after)
    peers -= {"", draft.services.broker.peers.own_name}
    if inheritance.exists:
        peers -= clusters_of(inheritance.states[0], edit.before)
    if not peers:
        return ""
    defaults = draft.services.defaults
    shared = {name: value for name, value in edit.after.items() if name not in _LOCAL_POLICIES}
    assumed = {"retention_minutes": UNLIMITED}
    reasons = discard_reasons(
        effective(defaults, assumed, {}), effective(defaults, assumed, shared)
    )
    if not reasons:
        return ""
    return f"its policies replace any at {', '.join(sorted(peers))}, where perhaps {reasons[0]}"


async def inheritance_of(draft: Draft) -> Inheritance:
    """Order the changes of the cluster's and the namespace's policies."""
    services = draft.services
    cluster = await cluster_edit(draft)
    stored = None
    with suppress(ResourceNotFound):
        stored = await services.policies.of_namespace(draft.scope.tenant, draft.scope.namespace)
    edit = await edit_of(
        draft, draft.path, draft.wanted, stored=stored or {}, level=Level.NAMESPACE
    )
    inherited = [cluster.after if stored is None else cluster.before, cluster.after]
    position = None
    with draft.checking(*draft.path, "policies"):
        try:
            position = safe_position(services.defaults, inherited, edit)
        except InvalidArgument as error:
            raise InvalidArgument(f"{draft.scope}: {error}") from None
    if position is None:  # Otherwise, each topic would repeat the mistake.
        cluster = Edit(cluster.before, {})
        edit = Edit(edit.before, {})
    if position == 0:
        stage = Stage.EARLY_NAMESPACES
        between = {**cluster.before, **edit.after}
        stage_between = Stage.TOPIC_POLICIES_BEFORE_CLUSTER
    else:
        stage = Stage.NAMESPACES
        between = {**cluster.after, **edit.before}
        stage_between = Stage.TOPIC_POLICIES_AFTER_CLUSTER
    return Inheritance(
        exists=stored is not None,
        edit=edit,
        stage=stage,
        states=[{**cluster.before, **edit.before}, between, {**cluster.after, **edit.after}],
        topic_stages=[Stage.EARLY_TOPIC_POLICIES, stage_between, Stage.TOPIC_POLICIES],
    )
