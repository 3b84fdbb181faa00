"""Users and other roles, with their permissions."""

from dataclasses import dataclass
from typing import override

from magnetar.admin.acl_values import Acl, PatternPermission
from magnetar.admin.pages import PageInfo
from magnetar.admin.values import Permission
from magnetar.mqtt_filters import split_grant_topic


@dataclass(frozen=True, slots=True)
class RoleSummary:
    """A stored user, or a role or group that permissions name.

    Attributes:
        role: The role. That of a tenant's user is `tenant:TENANT/NAME`.
        stored: Whether it is a stored user.
        superuser: Whether the brokers' option `--superuser` names it or one of its groups.
        groups: The groups of a stored user.
        permissions: The number of grants, ACLs and patterns that name the role itself.
    """

    role: str
    stored: bool = False
    superuser: bool = False
    groups: tuple[str, ...] = ()
    permissions: int = 0


@dataclass(frozen=True, slots=True)
class RoleList:
    """One page of roles.

    Attributes:
        roles: The roles.
        page: The size of the whole list.
    """

    roles: tuple[RoleSummary, ...]
    page: PageInfo


@dataclass(frozen=True, slots=True)
class HeldPermission:
    """A permission that applies to a role. One of `grant`, `acl` and `patterns` is set.

    Its `str` describes it in words.

    Attributes:
        place: The tenant that it administers, or else the namespace as tenant/namespace.
        holder: The name in the permission: the role, one of its groups, or `*`.
        direct: Whether `holder` is the role itself.
        grant: A grant on the tenant, the namespace or a topic.
        acl: An ACL, which may be a denial.
        patterns: The patterns for queues and exchanges.
    """

    place: str
    holder: str
    direct: bool = True
    grant: Permission | None = None
    acl: Acl | None = None
    patterns: PatternPermission | None = None

    @override
    def __str__(self) -> str:
        if (acl := self.acl) is not None:
            verb = "allows" if acl.permission == "allow" else "denies"
            names = "names that start with " if acl.pattern_type == "prefixed" else ""
            host = "" if acl.host == "*" else f", from {acl.host}"
            kind = acl.resource_type.replace("_", " ")
            return f"an ACL {verb} {acl.operation} on {kind} {names}{acl.name!r}{host}"
        if (patterns := self.patterns) is not None:
            return (
                f"patterns to configure '{patterns.configure}', write '{patterns.write}' and read"
                f" '{patterns.read}'"
            )
        if self.grant is None or "/" not in self.place:
            return "administration of the tenant"
        topic, mqtt_filter = split_grant_topic(self.grant.topic)
        where = f"the topic {topic.rpartition('/')[2]}" if topic else "the whole namespace"
        where = f"the MQTT filter {mqtt_filter!r} of {where}" if mqtt_filter else where
        if prefix := self.grant.subscription_prefix:
            where += f", for subscriptions that start with {prefix!r}"
        return f"a grant to {' and '.join(self.grant.actions)} on {where}"


@dataclass(frozen=True, slots=True)
class RoleAccess:
    """A role with all permissions that apply to it.

    Attributes:
        summary: The role.
        permissions: Its own permissions, those of its groups, and the ACLs for all users.
    """

    summary: RoleSummary
    permissions: tuple[HeldPermission, ...]
