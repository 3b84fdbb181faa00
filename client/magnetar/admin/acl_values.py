"""ACLs, the filters that select them, and RabbitMQ's permissions."""

from dataclasses import dataclass

from magnetar.admin.optional_names import LEFT_OUT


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
    """Selects the ACLs that have the given values. A field that is left out matches any value.

    The pattern type `match` selects the ACLs that apply to `name`: its own, those of its prefixes
    and those of `*`.
    """

    principal: str = LEFT_OUT
    operation: str = LEFT_OUT
    resource_type: str = LEFT_OUT
    name: str = LEFT_OUT
    pattern_type: str = LEFT_OUT
    permission: str = LEFT_OUT
    host: str = LEFT_OUT


@dataclass(frozen=True, slots=True, order=True)
class PatternPermission:
    """What a role may do with the queues and exchanges of a namespace, as in RabbitMQ.

    Each pattern is a regular expression of RE2 that may match anywhere in a name. An empty one
    matches nothing. The default exchange has the name `amq.default`.
    """

    role: str
    """A user, a role or a group."""
    configure: str = ""
    """The queues and exchanges that it may declare and delete."""
    write: str = ""
    """The exchanges to which it may publish, and the destinations that it may bind."""
    read: str = ""
    """The queues that it may consume and purge, and the exchanges from which it may bind."""
