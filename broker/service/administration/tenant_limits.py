"""Changes the limits of tenants, and reports how much of them is used."""

from __future__ import annotations

from collections.abc import Mapping

from broker.access.context import require_principal
from broker.access.rules import Resource
from broker.service.broker import Broker
from broker.service.doctor import tenant_rules
from broker.topic.rates.tenant_quota import RATES
from magnetar.admin.inspection_values import Finding
from magnetar.admin.values import TenantLimits, TenantUsage
from metadata.store import MetadataStore
from metadata.users import UserRepository
from tenants.tenant_limits import NO_LIMITS, TenantLimitAdministration


class AdministeredLimits:
    """The limits and usage of tenants. Methods raise ResourceNotFound for an unknown tenant."""

    def __init__(self, broker: Broker, store: MetadataStore) -> None:
        self._broker = broker
        self._stored = TenantLimitAdministration(store, broker.format_level)
        self._users = UserRepository(store)

    async def get(self, tenant: str) -> TenantLimits:
        return await self._stored.get(tenant)

    async def set(self, tenant: str, changes: Mapping[str, int]) -> TenantLimits:
        """Change limits. This broker applies them at once, and others when their watches fire."""
        changed = await self._stored.set(tenant, changes)
        await self._broker.tenant_limits.refresh(tenant)
        return changed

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
            **rates,
        )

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
