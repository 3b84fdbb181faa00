"""Routes for the ACLs and pattern permissions of a namespace. Pulsar has no equivalent."""

from __future__ import annotations

from dataclasses import asdict
from typing import Final

from pydantic import ConfigDict

from broker.protocols.http.rest.models import ListOf, Model
from broker.protocols.http.rest.route import Call, Route
from magnetar.admin.acl_values import Acl, AclFilter, PatternPermission
from magnetar.errors import InvalidArgument

ACLS: Final = "/admin/v2/namespaces/{tenant}/{namespace}/acls"
PATTERNS: Final = "/admin/v2/namespaces/{tenant}/{namespace}/patternPermissions"


class AclBinding(Model):
    """Allows or denies an operation on a topic, a group or a transactional id."""

    model_config = ConfigDict(
        extra="forbid"
    )  # a misspelled field could turn a denial into an allow

    principal: str
    operation: str
    resource_type: str
    name: str
    pattern_type: str = "literal"
    permission: str = "allow"
    host: str = "*"


class AclQuery(Model):
    """Selects the ACLs with the given values. The pattern type `match` is that of Kafka."""

    model_config = ConfigDict(extra="forbid")

    principal: str = ""
    operation: str = ""
    resource_type: str = ""
    name: str = ""
    pattern_type: str = ""
    permission: str = ""
    host: str = ""


class RolePatterns(Model):
    """RabbitMQ's permissions: regular expressions for the names of queues and exchanges."""

    configure: str
    write: str
    read: str


async def _list_patterns(call: Call) -> dict[str, RolePatterns]:
    return {
        one.role: RolePatterns(configure=one.configure, write=one.write, read=one.read)
        for one in await call.administration.pattern_permissions.list(call.namespace)
    }


async def _set_patterns(call: Call) -> None:
    permission = PatternPermission(call.path["role"], **dict(call.body))
    await call.administration.pattern_permissions.set(call.namespace, permission)


async def _delete_patterns(call: Call) -> None:
    await call.administration.pattern_permissions.delete(call.namespace, call.path["role"])


async def _list(call: Call) -> list[AclBinding]:
    found = await call.administration.acls.list(call.namespace, AclFilter(**dict(call.query)))
    return [AclBinding(**asdict(one)) for one in found]


async def _create(call: Call) -> None:
    await call.administration.acls.create(call.namespace, [Acl(**dict(x)) for x in call.body])


async def _delete(call: Call) -> list[AclBinding]:
    if (wanted := AclFilter(**dict(call.query))) == AclFilter():
        raise InvalidArgument(
            "no filter is given; add one, or patternType=match to delete all ACLs"
        )
    found = await call.administration.acls.delete(call.namespace, wanted)
    return [AclBinding(**asdict(one)) for one in found]


ROUTES: Final = (
    Route(
        "GET",
        ACLS,
        "acls.list",
        "List the ACLs of a namespace",
        _list,
        response=list[AclBinding],
        query=AclQuery,
    ),
    Route("POST", ACLS, "acls.set", "Create ACLs", _create, body=ListOf[AclBinding]),
    Route(
        "DELETE",
        ACLS,
        "acls.set",
        "Delete the ACLs that match a filter, and return them",
        _delete,
        response=list[AclBinding],
        query=AclQuery,
    ),
    Route(
        "GET",
        PATTERNS,
        "permissions.list",
        "List the pattern permissions of a namespace",
        _list_patterns,
        response=dict[str, RolePatterns],
    ),
    Route(
        "PUT",
        PATTERNS + "/{role}",
        "permissions.set",
        "Replace a role's pattern permission",
        _set_patterns,
        body=RolePatterns,
    ),
    Route(
        "DELETE",
        PATTERNS + "/{role}",
        "permissions.set",
        "Delete a role's pattern permission",
        _delete_patterns,
    ),
)
