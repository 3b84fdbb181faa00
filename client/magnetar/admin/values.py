"""What administration answers with: tenants, namespaces, policies and the cluster's processes.

Field names are those of the messages in `admin.proto`, which `codec` relies on.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

PolicyValue = int | bool | str


@dataclass(frozen=True, slots=True)
class TenantInfo:
    """A tenant: who may administer it, and in which clusters it may be (none named: all)."""

    name: str
    admin_roles: tuple[str, ...] = ()
    allowed_clusters: tuple[str, ...] = ()
    properties: Mapping[str, str] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class NamespaceInfo:
    """`name` is tenant/namespace; `policies` are those set on it, nothing inherited."""

    name: str
    policies: Mapping[str, PolicyValue] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class Permission:
    """What a role may do: `admin` with a tenant; `produce` and `consume` with the topics of a
    namespace, or with one. A prefix limits it to subscriptions whose names begin so."""

    role: str
    actions: tuple[str, ...]
    topic: str = ""
    subscription_prefix: str = ""


@dataclass(frozen=True, slots=True)
class EffectivePolicy:
    """One policy as it holds, and the level it comes from: default, cluster, namespace, topic."""

    name: str
    value: PolicyValue
    source: str
    meaning: str = ""


@dataclass(frozen=True, slots=True)
class BrokerInfo:
    """A broker that is alive."""

    broker_id: str
    address: str
    admin_address: str
    """Where it serves HTTP; empty: nowhere."""
    incarnation: str
    """Tells this life of it from its others."""
    leader: bool = False
    """Whether it balances the load of all brokers."""
    draining: bool = False


@dataclass(frozen=True, slots=True)
class TopicLoad:
    """A topic's part of its broker's load."""

    topic: str
    load: float


@dataclass(frozen=True, slots=True)
class BrokerLoad:
    """How busy a broker is."""

    broker_id: str
    load: float
    """Messages plus KiB per second, in and out, over the last 10 to 20 seconds."""
    topics: int
    movable: tuple[TopicLoad, ...]
    """The busiest of the topics that the leader may move now."""


@dataclass(frozen=True, slots=True)
class BookieInfo:
    """A bookie that is or was there."""

    bookie_id: str
    state: str
    """writable, read-only or down."""
    address: str
    admin_address: str
    rack: str


@dataclass(frozen=True, slots=True)
class UnclaimedLedger:
    """A ledger that bookies hold and that the metadata, restored from a backup, do not know."""

    ledger_id: int
    entries: int
    holds: str
    """messages, or something else of a topic."""
    producer: str = ""
    """Who sent the first message."""
    first_time_ms: int = 0
    """When it was stored."""


@dataclass(frozen=True, slots=True)
class RevokedToken:
    """`expires_ms` is 0 if the token never expires, or was revoked by its id alone."""

    token_id: str
    expires_ms: int


@dataclass(frozen=True, slots=True)
class Refusal:
    """What a client may not do, and how often it tried. Without credentials `role` is empty."""

    role: str
    host: str
    operation: str
    resource: str
    reason: str
    count: int
    last_time_ms: int
    broker_id: str = ""


@dataclass(frozen=True, slots=True)
class ClusterInfo:
    """A peer, or, if `local`, the cluster that answers."""

    name: str
    local: bool
    service_url: str = ""
    admin_url: str = ""
    has_token: bool = False
