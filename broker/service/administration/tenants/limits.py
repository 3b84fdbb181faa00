"""Changes the limits of tenants, and reports how much of them is used."""

from collections.abc import Iterator, Mapping

from broker.access.context import require_principal
from broker.access.rules import Resource
from broker.service.administration.operation import changes, reads
from broker.service.broker import Broker
from broker.service.doctor import tenant_rules
from broker.topic.rates.tenant_quota import RATES
from magnetar.admin.inspection_values import Finding
from magnetar.admin.values import TenantLimits, TenantUsage
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from metadata.users import UserRepository
from tenants.tenant_limits import NO_LIMITS, TenantLimitAdministration


class AdministeredLimits:
    """The limits and usage of tenants. Methods raise ResourceNotFound for an unknown tenant."""

    def __init__(self, broker: Broker, store: MetadataStore) -> None:
        self._broker = broker
        self._stored = TenantLimitAdministration(store)
        self._users = UserRepository(store)

    @reads("tenants.get")
    async def get(self, tenant: str) -> TenantLimits:
        return await self._stored.get(tenant)

    @changes("tenants.update")
    async def set(self, tenant: str, changes: Mapping[str, int]) -> TenantLimits:
        """Change limits. This broker applies them at once, and others when their watches fire."""
        changed = await self._stored.set(tenant, changes)
        await self._broker.tenant_limits.refresh(tenant)
        return changed

    @reads("tenants.get")
    async def usage(self, tenant: str) -> TenantUsage:
        limits, exchange = await self._stored.get(tenant), self._broker.tenant_usage
        parts = [one.rates for one in exchange.parts(tenant) if one.rates]
        rates = {
            name: sum(one[index] for one in parts)
            for index, name in enumerate(RATES)
            if getattr(limits, name)
        }
        return TenantUsage(
            topics=await self._broker.catalog.count_of_tenant(tenant),
            users=len(await self._users.list(tenant)),
            storage_bytes=None if limits == NO_LIMITS else exchange.storage_bytes(tenant),
            lacks_topics=limits != NO_LIMITS and exchange.lacks_topics(tenant),
            **rates,
        )

    @reads("cluster.diagnose")
    async def add_findings(self, found: list[Finding], only: str = "") -> None:
        """Append the limits that are reached, of the tenants that the caller administers.

        `only` names the one tenant to check.
        """
        broker, principal = self._broker, require_principal()
        for tenant, limits in sorted(broker.tenant_limits.limited.items()):
            if only not in ("", tenant):
                continue
            if not await broker.access.allows(principal, "tenants.get", Resource(tenant)):
                continue
            used = {"max_storage_bytes": broker.tenant_usage.storage_bytes(tenant)}
            if limits.max_topics:
                used["max_topics"] = await broker.catalog.count_of_tenant(tenant)
            if limits.max_users:
                used["max_users"] = len(await self._users.list(tenant))
            found += tenant_rules.of_tenant(tenant, limits, used)
            found += self._rates_reached(tenant, limits)

    def _rates_reached(self, tenant: str, limits: TenantLimits) -> Iterator[Finding]:
        parts = self._broker.tenant_usage.parts(tenant)
        for index, name in enumerate(RATES):
            if (limit := getattr(limits, name)) and any(index in one.throttled for one in parts):
                usage = f"it is throttled to {limit:,} per second"
                yield tenant_rules.reached(tenant, name, usage, 2 * limit)


async def connection_limits_reached(broker: Broker, topic: str) -> list[Finding]:
    """Return the caller's tenants that have all their connections at this broker."""
    found, only = [], topic and TopicName.parse(topic).tenant
    for tenant, limits in sorted(broker.tenant_limits.limited.items()):
        count, limit = broker.connections.count_of(tenant), limits.max_connections
        if (
            0 < limit <= count
            and only in ("", tenant)
            and await broker.access.allows(require_principal(), "tenants.get", Resource(tenant))
        ):
            usage = f"it uses {count:,} of {limit:,} at broker {broker.settings.broker_id}"
            found.append(tenant_rules.reached(tenant, "max_connections", usage, 2 * count))
    return found
