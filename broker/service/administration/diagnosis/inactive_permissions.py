"""Finds the permissions that are stored without their copies, or that two users share."""

from collections.abc import Sequence
from contextlib import suppress

from broker.access.context import require_principal
from broker.access.rules import Resource
from broker.service.broker import Broker
from broker.service.doctor.findings import NOTE
from broker.service.doctor.permission_rules import inactive, shared
from magnetar.abridge import quoted
from magnetar.admin.acl_values import Acl, PatternPermission
from magnetar.admin.inspection_values import Finding
from magnetar.errors import InvalidTopicName, NotFound
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from metadata.tenants import Grant, NamespaceRepository, TenantRepository
from metadata.users import are_separate
from tenants.roles import tenant_role
from tenants.spellings import holder_of, on_queue_topic, plain_name, role_spelling, with_holder


class InactivePermissions:
    """Reads only metadata. Methods raise MetadataError."""

    def __init__(self, broker: Broker, store: MetadataStore) -> None:
        self._broker = broker
        self._access = broker.access
        self._tenants = TenantRepository(store)
        self._namespaces = NamespaceRepository(store)

    async def add_all(self, found: list[Finding]) -> None:
        """Append a finding for each one in the tenants that the caller administers."""
        for tenant in await self._tenants.list() if self._access.on else ():
            if await self._access.allows(require_principal(), "permissions.list", Resource(tenant)):
                with suppress(NotFound):  # it was deleted meanwhile
                    record, _ = await self._tenants.get(tenant)
                    await self._add(found, tenant, record.admin_roles)
                    for name in await self._namespaces.list(tenant):
                        await self._add_namespace(found, tenant, name)

    async def _add_namespace(self, found: list[Finding], tenant: str, name: str) -> None:
        with suppress(NotFound):
            record, _ = await self._namespaces.get(tenant, name)
            place = f"{tenant}/{name}"
            await self._add(found, place, record.grants)
            await self._add(found, place, [acl for acl in record.acls if acl.permission == "allow"])
            await self._add(found, place, record.pattern_permissions)

    async def _add[Entry: (str, Grant, Acl, PatternPermission)](
        self, found: list[Finding], place: str, entries: Sequence[Entry]
    ) -> None:
        tenant = place.partition("/")[0]
        stored = {*entries}
        for entry in entries:
            given = holder_of(entry)
            if await self._is_shared(tenant, given):
                found.append(shared(place, entry))
            roles = await self._roles_meant(tenant, given)
            if roles and stored.isdisjoint(with_holder(entry, role) for role in roles):
                role = given if roles[0] == role_spelling(tenant, given) else roles[0]
                found.append(inactive(place, entry, f"the user {quoted(roles[0])}", role))
            elif on_queue_topic(entry) not in stored and await self._means_queue(place, entry):
                found.append(inactive(place, entry, f"the queue {quoted(_local(entry))}", given))
            elif not roles and with_holder(entry, role_spelling(tenant, given)) not in stored:
                meant = f"a group or a future user {quoted(plain_name(tenant, given))}"
                found.append(inactive(place, entry, meant, given, severity=NOTE))
        await yield_to_loop()

    async def _is_shared(self, tenant: str, given: str) -> bool:
        users = await self._access.find_users(given, tenant)
        return len(users) > 1 and not are_separate(users[1], users[0])

    async def _roles_meant(self, tenant: str, given: str) -> list[str]:
        """Return the roles of the stored user with this login name. A token has none."""
        if role_spelling(tenant, given) == given:
            return []
        name = plain_name(tenant, given)
        homes = {user.tenant for user in await self._access.find_users(name, tenant)}
        if tenant in homes:
            if await self._access.is_name_taken(tenant, name):
                return [tenant_role(tenant, name)]
            return [tenant_role(tenant, name), name]
        return [name] if homes and given.count("/") != 1 else []

    async def _means_queue[Entry: (str, Grant, Acl, PatternPermission)](
        self, namespace: str, entry: Entry
    ) -> bool:
        """Return whether no topic can have the name, or the topic of such a queue exists."""
        try:
            TopicName.parse(f"{namespace}/{_local(entry)}")
            topic = TopicName.parse(f"{namespace}/{_local(on_queue_topic(entry))}")
        except InvalidTopicName:
            return True
        return await self._broker.catalog.find(topic) is not None


def _local(entry: object) -> str:
    if isinstance(entry, Grant):
        return entry.topic.rpartition("/")[2]
    return entry.name if isinstance(entry, Acl) else ""
