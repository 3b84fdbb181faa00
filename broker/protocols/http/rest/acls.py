"""Routes for the ACLs and pattern permissions of a namespace. Pulsar has no equivalent."""

from dataclasses import asdict
from typing import Final

from pydantic import ConfigDict

from broker.protocols.http.rest.models import ListOf, Model, Name
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.admin.acl_values import Acl, AclFilter, PatternPermission
from magnetar.errors import InvalidArgument

ROUTES: Final = RouteTable()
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

    principal: Name = ""
    operation: Name = ""
    resource_type: Name = ""
    name: Name = ""
    pattern_type: Name = ""
    permission: Name = ""
    host: Name = ""


class RolePatterns(Model):
    """RabbitMQ's permissions: regular expressions for the names of queues and exchanges."""

    configure: str
    write: str
    read: str


@ROUTES.add("GET", PATTERNS, ops.PatternPermissions.list)
async def _list_patterns(call: Call) -> dict[str, RolePatterns]:
    """List the pattern permissions of a namespace."""
    return {
        one.role: RolePatterns(configure=one.configure, write=one.write, read=one.read)
        for one in await call.administration.pattern_permissions.list(call.namespace)
    }


@ROUTES.add("PUT", PATTERNS + "/{role}", ops.PatternPermissions.set, body=RolePatterns)
async def _set_patterns(call: Call) -> None:
    """Replace a role's pattern permission."""
    permission = PatternPermission(call.path["role"], **dict(call.body))
    await call.administration.pattern_permissions.set(call.namespace, permission)


@ROUTES.add("DELETE", PATTERNS + "/{role}", ops.PatternPermissions.delete)
async def _delete_patterns(call: Call) -> None:
    """Delete a role's pattern permission."""
    await call.administration.pattern_permissions.delete(call.namespace, call.path["role"])


@ROUTES.add("GET", ACLS, ops.Acls.list, query=AclQuery)
async def _list(call: Call) -> list[AclBinding]:
    """List the ACLs of a namespace."""
    found = await call.administration.acls.list(call.namespace, AclFilter(**dict(call.query)))
    return [AclBinding(**asdict(one)) for one in found]


@ROUTES.add("POST", ACLS, ops.Acls.create, body=ListOf[AclBinding])
async def _create(call: Call) -> None:
    """Create ACLs."""
    await call.administration.acls.create(call.namespace, [Acl(**dict(x)) for x in call.body])


@ROUTES.add("DELETE", ACLS, ops.Acls.delete, query=AclQuery)
async def _delete(call: Call) -> list[AclBinding]:
    """Delete the ACLs that match a filter, and return them."""
    if (wanted := AclFilter(**dict(call.query))) == AclFilter():
        raise InvalidArgument(
            "no filter is given; add one, or patternType=match to delete all ACLs"
        )
    found = await call.administration.acls.delete(call.namespace, wanted)
    return [AclBinding(**asdict(one)) for one in found]
