"""The parts of a broker that imports and exports use."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from broker.service.administration.queues.exchanges import Exchanges
from broker.service.broker import Broker
from magnetar.admin.topic_values import TopicStats
from metadata.store import MetadataStore
from tenants.acls import AclAdministration
from tenants.administration import TenantAdministration
from tenants.labels import LabelAdministration
from tenants.pattern_permissions import PatternAdministration
from tenants.permissions import PermissionAdministration
from tenants.user_administration import UserAdministration


@dataclass(frozen=True, slots=True)
class Services:
    """Only `exchanges` and the broker authorize their calls."""

    broker: Broker
    store: MetadataStore
    tenants: TenantAdministration
    permissions: PermissionAdministration
    patterns: PatternAdministration
    labels: LabelAdministration
    users: UserAdministration
    exchanges: Exchanges
    acls: AclAdministration
    topic_stats: Callable[[str], Awaitable[TopicStats]]
