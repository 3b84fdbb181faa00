"""Creates a namespace together with its settings, each of which needs its own permission."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from broker.access.rules import Resource
from broker.features.queues.routing.policies import CLASSIC, Defaults
from broker.service.administration.clients.operations import Permissions
from broker.service.administration.operation import changes, require
from broker.service.administration.queues.exchanges import Exchanges
from broker.service.administration.tenants.operations import NamespaceLabels, Tenants
from broker.service.administration.topics.listing import split_namespace
from magnetar.admin.exchange_values import QueueDefaults
from magnetar.admin.values import NamespaceInfo, Permission
from magnetar.errors import ResourceExists, ResourceNotFound
from tenants.labels import Labels
from tenants.properties import changed_properties


class NamespaceCreation:
    """Authorizes and validates all parts first, so that a refused call creates nothing."""

    def __init__(
        self,
        tenants: Tenants,
        permissions: Permissions,
        labels: NamespaceLabels,
        exchanges: Exchanges,
    ) -> None:
        self._tenants = tenants
        self._permissions = permissions
        self._labels = labels
        self._exchanges = exchanges

    @changes("namespaces.create")
    async def create(
        self,
        namespace: str,
        policies: Mapping[str, object] | None = None,
        *,
        grants: Sequence[Permission] = (),
        properties: Mapping[str, str] | None = None,
    ) -> NamespaceInfo:
        """Create a namespace. Raises ResourceExists, or ResourceNotFound for a missing tenant."""
        tenant, name = split_namespace(namespace)
        resource = Resource(tenant, name)
        if any(value is not None for value in (policies or {}).values()):
            await require(Tenants.change_namespace_policies, resource)
        if grants:
            await require(Permissions.grant_all, resource)
            await self._permissions.check_holders(tenant, (one.role for one in grants))
        if properties := dict(changed_properties((), properties or {}, "namespace")):
            await require(NamespaceLabels.set_properties, resource)
        created = await self._tenants.create_namespace(tenant, name, policies)
        if grants:
            await self._permissions.grant_all(namespace, grants)
        if properties:
            await self._labels.set_properties(namespace, properties)
        return created

    @changes("namespaces.create")
    async def declare(self, namespace: str, labels: Labels, queue_type: str) -> bool:
        """Create a namespace as a virtual host, or change it. Return whether it is new.

        An empty `queue_type` leaves the default type of its queues unchanged.
        """
        tenant, name = split_namespace(namespace)
        Defaults(queue_type).check()
        self._labels.check(labels)
        try:
            before = await self._labels.get(namespace)
        except ResourceNotFound:
            before = None
        defaults = QueueDefaults() if before is None else await self._exchanges.defaults(namespace)
        sets_type = queue_type not in ("", defaults.queue_type or CLASSIC)
        sets_labels = labels != (before or Labels("", ()))
        if sets_type:
            await require(Exchanges.set_defaults, Resource(tenant, name))
        if sets_labels:
            await require(NamespaceLabels.set, Resource(tenant, name))
        is_new = False
        with suppress(ResourceExists):
            if before is None:
                await self._tenants.create_namespace(tenant, name)
                is_new = True
        if sets_type:
            await self._exchanges.set_defaults(namespace, replace(defaults, queue_type=queue_type))
        if sets_labels:
            await self._labels.set(namespace, labels)
        return is_new
