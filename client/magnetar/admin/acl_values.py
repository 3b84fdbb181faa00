"""ACLs, and the filters that select them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, order=True)
class Acl:
    """Allows or denies one operation on the resources of a namespace, as an ACL of Kafka does."""

    principal: str
    """`User:NAME` for a role or group, or `User:*` for all."""
    operation: str
    """all, read, write, create, delete, alter, describe, describe_configs, alter_configs,
    cluster_action or idempotent_write."""
    resource_type: str
    """topic, group, transactional_id or cluster."""
    name: str
    """The name within the namespace. The literal name `*` matches all."""
    pattern_type: str = "literal"
    """literal or prefixed."""
    permission: str = "allow"
    """allow or deny."""
    host: str = "*"
    """The client's IP address, or `*` for all."""


@dataclass(frozen=True, slots=True)
class AclFilter:
    """Selects the ACLs that have the given values. An empty field matches any value.

    The pattern type `match` selects the ACLs that apply to `name`: its own, those of its prefixes
    and those of `*`.
    """

    principal: str = ""
    operation: str = ""
    resource_type: str = ""
    name: str = ""
    pattern_type: str = ""
    permission: str = ""
    host: str = ""
