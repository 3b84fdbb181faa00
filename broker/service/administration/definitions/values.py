"""What RabbitMQ's definitions become, and the names of virtual hosts."""

from dataclasses import dataclass, field
from typing import Any, Final

from magnetar.admin.acl_values import PatternPermission
from magnetar.admin.definitions import ADMINISTRATOR, User
from magnetar.admin.exchange_values import (
    BindingInfo,
    ExchangeInfo,
    QueueDefaults,
    QueueInfo,
    QueuePolicy,
)
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT
from metadata.users import UserRecord
from tenants.labels import Labels

MAX_LEFT_OUT: Final = 10_000
MONITORING: Final = "monitoring"
MANAGEMENT: Final = "management"
OPERATOR_POLICY: Final = "operator_policy"
OWN_DEFAULTS: Final = "magnetar_queue_defaults"
"""This key holds what RabbitMQ's format has no place for. RabbitMQ ignores it."""

Json = dict[str, Any]


def namespace_of(virtual_host: str) -> str:
    """Return tenant/namespace for a virtual host, as for AMQP."""
    name = virtual_host.removeprefix("/") or DEFAULT_NAMESPACE
    return name if "/" in name else f"{DEFAULT_TENANT}/{name}"


def virtual_host_of(namespace: str) -> str:
    """Return the shortest name of a namespace's virtual host."""
    return "/" if namespace == namespace_of("/") else namespace.removeprefix(f"{DEFAULT_TENANT}/")


def shown_tags(user: UserRecord | None, *, is_administrator: bool) -> list[str]:
    """Return a user's tags. `administrator` follows the grant, whatever is stored."""
    if user is None or user.tags is None:
        return [ADMINISTRATOR if is_administrator else MANAGEMENT]
    if not is_administrator:
        return [one for one in user.tags if one != ADMINISTRATOR]
    return [*dict.fromkeys((*user.tags, ADMINISTRATOR))]


@dataclass
class NamespaceDefinitions:
    """What is imported into one namespace."""

    exchanges: list[ExchangeInfo] = field(default_factory=list)
    queues: list[QueueInfo] = field(default_factory=list)
    bindings: list[BindingInfo] = field(default_factory=list)
    policies: list[QueuePolicy] = field(default_factory=list)
    permissions: list[PatternPermission] = field(default_factory=list)
    defaults: QueueDefaults = field(default_factory=QueueDefaults)


@dataclass
class Definitions:
    """The content of a document, and descriptions of what is not imported as it is."""

    is_own: bool = False
    """Whether Magnetar has exported the document, which then has all defaults."""
    namespaces: dict[str, NamespaceDefinitions] = field(default_factory=dict)
    listed: set[str] = field(default_factory=set)
    """The namespaces that may be created: those of its `vhosts`, and those of the caller."""
    labels: dict[str, Labels] = field(default_factory=dict)
    """Those of the namespaces that have any."""
    users: list[User] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    _unlisted: int = 0

    def leave_out(self, description: str) -> None:
        """List an item that is not imported. After `MAX_LEFT_OUT`, the last line counts them."""
        if len(self.left_out) >= MAX_LEFT_OUT:
            self._unlisted += 1
            description = f"{self._unlisted:,} more items"
        self.left_out[MAX_LEFT_OUT:] = [description]

    def report(self) -> Json:
        """Return the report of an import, which has no passwords."""
        users = [one for one in self.users if one.password_hash or one.password]
        return {
            "namespaces": self.namespaces,
            "users": [f"{one.tenant}/{one.name}" for one in users],
            "administrators": [f"{x.tenant}/{x.name}" for x in self.users if x.is_administrator],
            "left_out": self.left_out,
            "notes": self.notes,
        }
