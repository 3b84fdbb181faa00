"""The entry point for administration requests, shared by all protocol handlers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from broker.access.audit import audited
from broker.access.context import acting_as, require_principal
from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.cluster.balance.balancer import Balancer
from broker.features.groups.offset_mirror import OffsetMirror
from broker.features.groups.share_requests import ShareRequests
from broker.features.transactions.router import TransactionRouter
from broker.peers.sharing import Sharing
from broker.schemas.confluent.subjects import SubjectContext
from broker.schemas.registry import SchemaRegistry
from broker.service.administration.backups.operations import BackupAdministration
from broker.service.administration.backups.unclaimed import UnclaimedAdministration
from broker.service.administration.clients.access import AccessAdministration
from broker.service.administration.clients.connections import ConnectionAdministration
from broker.service.administration.cluster.events import EventListing
from broker.service.administration.cluster.view import ClusterView
from broker.service.administration.definitions.exporter import DefinitionsExporter
from broker.service.administration.definitions.importer import DefinitionsImporter
from broker.service.administration.devices.routed import DeviceAdministration
from broker.service.administration.diagnosis.operations import Diagnosis
from broker.service.administration.groups.listing import GroupListing
from broker.service.administration.groups.routed import RoutedGroups
from broker.service.administration.queues.exchanges import ExchangeAdministration
from broker.service.administration.queues.lists import QueueLists
from broker.service.administration.queues.view import QueueView
from broker.service.administration.resources.services import ResourceServices
from broker.service.administration.schemas.operations import SchemaAdministration
from broker.service.administration.search.topic_search import TopicSearch
from broker.service.administration.sites.failover import Failover
from broker.service.administration.sites.sharing_rights import SharingRights
from broker.service.administration.subscriptions.backlogs import BacklogListing
from broker.service.administration.subscriptions.patterns import Patterns
from broker.service.administration.subscriptions.subscribing import Subscribing
from broker.service.administration.tenants.limits import AdministeredLimits
from broker.service.administration.tenants.namespace_deletion import NamespaceDeletion
from broker.service.administration.topics.local import LocalAdministration
from broker.service.administration.topics.placement import Placement
from broker.service.administration.topics.routed import RoutedAdministration
from broker.service.administration.trace.routed import RoutedTrace
from broker.service.administration.transactions.half_messages import RoutedHalfMessages
from broker.service.administration.transactions.routed import TransactionAdministration
from broker.service.broker import Broker
from broker.topic.rates.byte_budget import ByteBudget
from magnetar.concurrency.timeouts import timeout_after
from magnetar.errors import NotOwner
from magnetar.runtime.clock import Clock
from tenants.acls import AclAdministration
from tenants.administration import TenantAdministration
from tenants.clusters import ClusterAdministration
from tenants.labels import LabelAdministration
from tenants.members import ClusterMembers
from tenants.pattern_permissions import PatternAdministration
from tenants.permissions import PermissionAdministration
from tenants.policy_view import PolicyView
from tenants.users import UserAdministration


@dataclass(frozen=True, slots=True, kw_only=True)
class AdministrationApi:
    """All admin operations, grouped by subject. `Administration.request` yields this object.

    Reading an attribute outside a request raises Unauthorized. Do not keep an attribute's value for
    use after the request.
    """

    topics: RoutedAdministration
    """Routes each call to the topic's owner."""
    here: LocalAdministration
    """Runs the calls that another broker has forwarded to this one."""
    tenants: TenantAdministration
    tenant_limits: AdministeredLimits
    namespace_deletion: NamespaceDeletion
    permissions: PermissionAdministration
    acls: AclAdministration
    pattern_permissions: PatternAdministration
    labels: LabelAdministration
    access: AccessAdministration
    connections: ConnectionAdministration
    devices: DeviceAdministration
    policies: PolicyView
    members: ClusterMembers
    clusters: ClusterAdministration
    sharing: Sharing
    sharing_rights: SharingRights
    failover: Failover
    unclaimed: UnclaimedAdministration
    backups: BackupAdministration
    balancer: Balancer
    subscribing: Subscribing
    patterns: Patterns
    search: TopicSearch
    trace: RoutedTrace
    cluster: ClusterView
    placement: Placement
    events: EventListing
    backlogs: BacklogListing
    diagnosis: Diagnosis
    schemas: SchemaRegistry
    subjects: SubjectContext
    schema_lists: SchemaAdministration
    offset_mirror: OffsetMirror
    shares: ShareRequests
    groups: RoutedGroups
    group_listing: GroupListing
    transaction_router: TransactionRouter
    transactions: TransactionAdministration
    exchanges: ExchangeAdministration
    queue_view: QueueView
    queue_lists: QueueLists
    importer: DefinitionsImporter
    exporter: DefinitionsExporter
    resources: ResourceServices
    half_messages: RoutedHalfMessages
    users: UserAdministration
    clock: Clock

    if not TYPE_CHECKING:  # mypy would accept any attribute name

        def __getattribute__(self, name: str) -> object:
            if not name.startswith("_"):
                require_principal()
            return object.__getattribute__(self, name)


class AuditEntry(NamedTuple):
    """The description of a change in the audit log. It must not contain secrets."""

    action: str
    body: str = ""


class Administration:
    """Limits, times out, authorizes and audits every administration request of a broker."""

    def __init__(self, broker: Broker, api: AdministrationApi) -> None:
        self._broker = broker
        self._api = api
        self._limits = broker.settings.limits.administration
        self._calls = 0
        self._shares = ByteBudget(self._limits.calls)

    @asynccontextmanager
    async def request(
        self,
        principal: Principal,
        operation: str,
        resource: Resource | Callable[[], Awaitable[Resource]],
        *,
        audit: AuditEntry | Callable[[], Awaitable[AuditEntry | None]] | None,
        timeout_s: float | None = None,
    ) -> AsyncIterator[AdministrationApi]:
        """Authorize a request, and run the body of the `async with` on behalf of `principal`.

        Args:
            principal: The authenticated caller.
            operation: A key of `broker.access.operations.RULES`. The body must do nothing else.
            resource: The target of the operation. Pass a coroutine function to parse it from the
                request under the call limit and the timeout.
            audit: The entry for the audit log, or None if the request changes nothing. Pass a
                coroutine function to read the rest of the request only after it is authorized.
            timeout_s: The client's own timeout. It can only shorten the configured one.

        Raises:
            NotOwner: Too many requests are in progress, counted over all protocols.
            Unauthorized: The principal may not do the operation.
            TimeoutError: The request took too long, and its outcome is unknown.
        """
        if timeout_s is None or timeout_s > self._limits.timeout_s:
            timeout_s = self._limits.timeout_s
        with self._counted():
            async with timeout_after(timeout_s):
                if operation == "definitions.import":  # only its large body names its resources
                    with acting_as(principal):
                        await self._api.importer.authorize()
                target = await resource() if callable(resource) else resource
                await self._broker.permit(principal, operation, target)
                with self._within_share(principal.tenant or target.tenant):
                    entry = await audit() if callable(audit) else audit
                    logged = audited(principal, *entry) if entry else nullcontext()
                    with acting_as(principal), logged:
                        yield self._api

    def _within_share(self, tenant: str) -> AbstractContextManager[None]:
        if not self._shares.has_room(tenant, (), 1):
            raise NotOwner(
                f"limit of administration calls reached for {Resource(tenant)} (its share of"
                f" {self._limits.calls:,} per broker; setting administration.calls); try another"
                " broker"
            )
        return self._shares.holding(tenant, 1)

    @contextmanager
    def _counted(self) -> Iterator[None]:
        if self._calls >= self._limits.calls:
            raise NotOwner(
                f"limit of administration calls reached ({self._limits.calls:,} per broker; setting"
                " administration.calls); try another broker"
            )
        self._calls += 1
        try:
            yield
        finally:
            self._calls -= 1
