"""Finds the ACLs that apply to a request, in a time that does not depend on their number."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from typing import Final

from magnetar.admin.acl_values import Acl

ANY: Final = "*"
USER: Final = "User:"
CLUSTER_NAME: Final = "kafka-cluster"
RESOURCE_TYPES: Final = ("topic", "group", "cluster", "transactional_id")
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = RESOURCE_TYPES
OPERATIONS: Final = (
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "cluster_action",
    "describe_configs",
    "alter_configs",
    "idempotent_write",
)
"""This and RESOURCE_TYPES are in the order of Kafka's codes."""
ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE = OPERATIONS[:7]
CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE = OPERATIONS[7:]
_IMPLIED: Final = {
    **dict.fromkeys((READ, WRITE, DELETE, ALTER), DESCRIBE),
    ALTER_CONFIGS: DESCRIBE_CONFIGS,
}
"""What an allowed operation allows too. A denial implies nothing."""


@dataclass(slots=True)
class _Names:
    """The resource names of the ACLs that agree in all other fields."""

    literals: set[str] = field(default_factory=set)
    prefixes: set[str] = field(default_factory=set)
    prefix_lengths: set[int] = field(default_factory=set)

    def __contains__(self, name: str) -> bool:
        if name in self.literals or ANY in self.literals:
            return True
        return any(name[:length] in self.prefixes for length in self.prefix_lengths)


class AclIndex:
    """The ACLs of one namespace, by permission, resource type, operation, principal and host."""

    def __init__(self, acls: Iterable[Acl]) -> None:
        self._names: dict[tuple[str, str, str, str, str], _Names] = {}
        for one in acls:
            operations = [*OPERATIONS] if one.operation == ALL else [one.operation]
            if one.permission == "allow" and one.operation in _IMPLIED:
                operations.append(_IMPLIED[one.operation])
            who = one.principal.removeprefix(USER), _normalized(one.host)
            for operation in operations:
                key = one.permission, one.resource_type, operation, *who
                if (names := self._names.get(key)) is None:
                    names = self._names[key] = _Names()
                if one.pattern_type == "prefixed":
                    names.prefixes.add(one.name)
                    names.prefix_lengths.add(len(one.name))
                else:
                    names.literals.add(one.name)

    def of(self, roles: Iterable[str], host: str) -> CallerAcls:
        """Return the ACLs of a caller with these roles and this IP address."""
        hosts = ANY, _normalized(host)
        return CallerAcls(self, [(role, one) for role in (ANY, *roles) for one in hosts])

    def find(self, key: tuple[str, str, str, str, str]) -> _Names | None:
        return self._names.get(key)


@dataclass(frozen=True, slots=True)
class CallerAcls:
    """The ACLs that apply to one caller. A `name` of None stands for all resources of a type."""

    index: AclIndex
    roles_and_hosts: list[tuple[str, str]]

    def allow(self, resource_type: str, operation: str, name: str | None) -> bool:
        """Return whether an ACL allows the operation, regardless of denials."""
        found = self._found("allow", resource_type, operation)
        return any(ANY in one.literals if name is None else name in one for one in found)

    def deny(self, resource_type: str, operation: str, name: str | None) -> bool:
        """Return whether an ACL denies the operation. For None, a denial on any name counts."""
        found = self._found("deny", resource_type, operation)
        return any(name is None or name in one for one in found)

    def _found(self, permission: str, resource_type: str, operation: str) -> Iterator[_Names]:
        for role, host in self.roles_and_hosts:
            names = self.index.find((permission, resource_type, operation, role, host))
            if names is not None:
                yield names


@lru_cache(maxsize=4_096)
def _normalized(host: str) -> str:
    """Return one spelling for each IP address, and any other text unchanged."""
    try:
        address = ip_address(host)
    except ValueError:
        return host
    return str((isinstance(address, IPv6Address) and address.ipv4_mapped) or address)
