"""A tenant whose permissions a test changes and checks."""

from dataclasses import replace

from broker.access.control import AccessControl
from broker.access.rules import PRODUCE
from broker.api.requests import Principal
from broker.features.queues.requests import queue_resource
from magnetar.enums import AccessControlMode
from metadata.tenants import NamespaceRepository
from metadata.users import UserRecord, UserRepository
from tenants.acls import AclAdministration
from tenants.grants import GrantCache
from tenants.pattern_permissions import PatternAdministration
from tenants.permissions import PermissionAdministration
from tenants.user_cache import UserCache

SALES = "shop/sales"
ALICE = "tenant:shop/alice"
ORDERS = queue_resource(SALES, "orders")


class Shop:
    def __init__(self, store) -> None:
        self.store = store
        self.grants = PermissionAdministration(store)
        self.acls = AclAdministration(store)
        self.patterns = PatternAdministration(store)

    async def add_user(self, tenant: str, name: str) -> None:
        await UserRepository(self.store).put(UserRecord(tenant, name, (), ()), None)

    async def store_as_given(self, **fields) -> None:
        """Store permissions as release 0.4.0 did."""
        namespaces = NamespaceRepository(self.store)
        record, version = await namespaces.get("shop", "sales")
        await namespaces.update(replace(record, **fields), version)

    async def publishes(self, role: str, resource=ORDERS) -> bool:
        control = AccessControl(
            AccessControlMode.ENFORCE,
            grants_cache=GrantCache(self.store),
            users=UserCache(self.store),
        )
        try:
            return await control.allows(Principal("peer", role, token_id="1"), PRODUCE, resource)
        finally:
            control.stop()
