"""Routes for the permissions on namespaces and topics."""

from typing import Final

from broker.protocols.http.rest.models import Grants, ListOf
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.admin.values import Permission
from magnetar.errors import InvalidArgument, ResourceNotFound
from magnetar.topic import TopicName
from tenants.permissions import ACTIONS, MAX_GRANTS, check_prefix
from tenants.roles import check_roles

ROUTES: Final = RouteTable()
SCOPES: Final = {
    "a namespace": "/admin/v2/namespaces/{tenant}/{namespace}",
    "a topic": "/admin/v2/{domain}/{tenant}/{namespace}/{topic}",
}


def _place(call: Call) -> dict[str, str]:
    return {"topic": call.topic} if "topic" in call.path else {"namespace": call.namespace}


async def grants_of(call: Call) -> Grants:
    """Return all grants in the call's namespace, including those on its topics."""
    by_topic: dict[str, dict[str, tuple[str, ...]]] = {}
    prefixes: dict[str, dict[str, str]] = {}
    for one in await call.administration.permissions.list(namespace=call.namespace):
        by_topic.setdefault(one.topic, {})[one.role] = one.actions
        if one.subscription_prefix:
            prefixes.setdefault(one.topic, {})[one.role] = one.subscription_prefix
    return Grants.model_validate(
        {
            "namespace_auth": by_topic.pop("", {}),
            "destination_auth": by_topic,
            "subscription_prefixes": prefixes or None,
        }
    )


def wanted_grants(namespace: str, wanted: Grants | None) -> list[Permission]:
    """Validate the grants requested for a new namespace, and convert them to permissions.

    Raises InvalidArgument. Call this function before creating the namespace, so that a request with
    an invalid grant creates nothing.
    """
    wanted = wanted or Grants()
    by_topic = wanted.destination_auth or {}
    for name in map(TopicName.parse, by_topic):
        if f"{name.tenant}/{name.namespace}" != namespace:
            raise InvalidArgument(f"invalid destination_auth: {name} is not a topic of {namespace}")
    prefixes = {
        (topic, role): prefix
        for topic, roles in (wanted.subscription_prefixes or {}).items()
        for role, prefix in roles.items()
    }
    grants = [
        Permission(role, tuple(actions), topic, prefixes.get((topic, role), ""))
        for topic, roles in {"": wanted.namespace_auth or {}, **by_topic}.items()
        for role, actions in roles.items()
    ]
    if len(grants) > MAX_GRANTS or not all(one.role.strip() for one in grants):
        raise InvalidArgument(
            f"invalid auth_policies: at most {MAX_GRANTS:,} grants are allowed, and no role may be"
            " empty"
        )
    check_roles(one.role for one in grants)
    for prefix in prefixes.values():
        check_prefix(prefix)
    if stray := prefixes.keys() - {(g.topic, g.role) for g in grants if "consume" in g.actions}:
        raise InvalidArgument(
            f"invalid subscription_prefixes: role {min(stray)[1]!r} has a prefix but no `consume`"
            " permission on the same namespace or topic; grant that permission, or remove the"
            " prefix"
        )
    return grants


def _topic(call: Call) -> str:
    return TopicName.parse(call.topic).base.full if "topic" in call.path else ""


async def _grants_of_role(call: Call) -> dict[str, Permission]:
    """Return the role's grants by topic. The key of the namespace's grant is ""."""
    found = await call.administration.permissions.of_role(call.namespace, call.path["role"])
    return {grant.topic: grant for grant in found}


@ROUTES.add("GET", "{scope}/permissions", ops.Permissions.list, scopes=SCOPES)
async def _list(call: Call) -> dict[str, list[str]]:
    """List the permissions on {scope}.

    A topic's list includes the actions granted on its namespace.
    """
    places = ("", _topic(call))
    granted: dict[str, set[str]] = {}
    for one in await call.administration.permissions.list(namespace=call.namespace):
        if one.topic in places:
            granted.setdefault(one.role, set()).update(one.actions)
    return {role: [one for one in ACTIONS if one in actions] for role, actions in granted.items()}


@ROUTES.add(
    "POST", "{scope}/permissions/{role}", ops.Permissions.grant, scopes=SCOPES, body=ListOf[str]
)
async def _grant(call: Call) -> None:
    """Let a role produce to {scope}, consume from it, or both.

    A role keeps its subscription prefix, for which Pulsar's request has no field. Otherwise a tool
    could remove the restriction just by reading a grant and writing it back.
    """
    held, prefix = await _grants_of_role(call), ""
    if "consume" in {action.strip().lower() for action in call.body}:
        prefix = next(
            (
                held[place].subscription_prefix
                for place in (_topic(call), "")
                if place in held and "consume" in held[place].actions
            ),
            "",
        )
    await call.administration.permissions.grant(
        call.path["role"], call.body, subscription_prefix=prefix, **_place(call)
    )


@ROUTES.add("DELETE", "{scope}/permissions/{role}", ops.Permissions.revoke, scopes=SCOPES)
async def _revoke(call: Call) -> None:
    """Revoke a role's grant on {scope}."""
    held = await _grants_of_role(call)
    if _topic(call) not in held:
        elsewhere = f"it has one on {min(held) or call.namespace}" if held else "check its name"
        raise ResourceNotFound(
            f"role {call.path['role']!r} has no grant on {_topic(call) or call.namespace};"
            f" {elsewhere}"
        )
    await call.administration.permissions.revoke(call.path["role"], **_place(call))
