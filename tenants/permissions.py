"""Changes who may administer a tenant and use its namespaces."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from magnetar.admin.values import Permission
from magnetar.errors import InvalidArgument, NotFound
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from metadata.tenants import Grant, NamespaceRepository, TenantRepository
from tenants.administration import change_in_order, namespace_not_found, tenant_not_found
from tenants.roles import check_roles

ADMIN: Final = "admin"
ACTIONS: Final = ("produce", "consume")
MAX_GRANTS: Final = 1_000
"""Per namespace, since its record holds them all."""
MAX_PREFIX_BYTES: Final = 1_024
"""As long as the name of a subscription can be."""
MAX_SHOWN: Final = 3


class PermissionAdministration:
    """Names a tenant, or a namespace as tenant/namespace, or a topic of it."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._tenants = TenantRepository(store)
        self._namespaces = NamespaceRepository(store)

    async def grant(
        self,
        role: str,
        actions: Sequence[str],
        *,
        tenant: str = "",
        namespace: str = "",
        topic: str = "",
        subscription_prefix: str = "",
    ) -> tuple[Permission, ...]:
        """In the place of what the role might do there before. Answers all permissions of the
        tenant or namespace. Raises InvalidArgument, ResourceNotFound."""
        if not role.strip():
            raise InvalidArgument("a permission is for a role, whose name is not empty")
        wanted = {one.strip().lower() for one in actions}
        possible = (ADMIN,) if tenant else ACTIONS
        if not wanted or not wanted.issubset(possible):
            shown = [one[:80] for one in sorted(wanted.difference(possible))[:MAX_SHOWN]]
            raise InvalidArgument(
                f"what can be granted there is {' and '.join(possible)}, not"
                f" {', '.join(shown) or 'nothing'}"
            )
        check_prefix(subscription_prefix)
        if subscription_prefix and "consume" not in wanted:
            raise InvalidArgument("a prefix of subscriptions goes with consume")
        if tenant:
            return await self._change_tenant(tenant, lambda roles: (*roles, role))
        namespace, topic = _place(namespace, topic)
        grant = Grant(
            role, tuple(one for one in ACTIONS if one in wanted), topic, subscription_prefix
        )
        return await self._change_namespace(namespace, {(role, topic): grant})

    async def grant_all(self, namespace: str, permissions: Iterable[Permission]) -> None:
        """Grant them in one write. The caller has checked their actions, prefixes and topics."""
        grants = (
            Grant(
                one.role,
                tuple(action for action in ACTIONS if action in one.actions),
                one.topic and _place("", one.topic)[1],
                one.subscription_prefix,
            )
            for one in permissions
        )
        await self._change_namespace(namespace, {(one.role, one.topic): one for one in grants})

    async def revoke(
        self, role: str, *, tenant: str = "", namespace: str = "", topic: str = ""
    ) -> tuple[Permission, ...]:
        """All that it was granted right there; nothing is fine. Raises ResourceNotFound."""
        if tenant:
            return await self._change_tenant(
                tenant, lambda roles: tuple(one for one in roles if one != role)
            )
        namespace, topic = _place(namespace, topic)
        return await self._change_namespace(namespace, {(role, topic): None})

    async def list(self, *, tenant: str = "", namespace: str = "") -> tuple[Permission, ...]:
        """Raises ResourceNotFound."""
        if tenant:
            try:
                return _administrators((await self._tenants.get(tenant))[0].admin_roles)
            except NotFound:
                raise tenant_not_found(tenant) from None
        tenant, _, name = _place(namespace, "")[0].partition("/")
        try:
            return _permissions((await self._namespaces.get(tenant, name))[0].grants)
        except NotFound:
            raise namespace_not_found(tenant, name) from None

    async def _change_tenant(
        self, name: str, change: Callable[[tuple[str, ...]], tuple[str, ...]]
    ) -> tuple[Permission, ...]:
        async def attempt() -> tuple[Permission, ...]:
            try:
                record, version = await self._tenants.get(name)
                roles = tuple(dict.fromkeys(change(record.admin_roles)))
                check_roles(roles, record.admin_roles)
                if roles != record.admin_roles:
                    await self._tenants.update(replace(record, admin_roles=roles), version)
            except NotFound:
                raise tenant_not_found(name) from None
            return _administrators(roles)

        return await change_in_order(self._store, attempt, f"tenant {name}")

    async def _change_namespace(
        self, namespace: str, changes: Mapping[tuple[str, str], Grant | None]
    ) -> tuple[Permission, ...]:
        """`changes` are by role and topic; None revokes."""
        granted = [one for one in changes.values() if one is not None]
        tenant, _, name = namespace.partition("/")

        async def attempt() -> tuple[Permission, ...]:
            try:
                record, version = await self._namespaces.get(tenant, name)
                check_roles((one.role for one in granted), {one.role for one in record.grants})
                kept = [one for one in record.grants if (one.role, one.topic) not in changes]
                grants = (*kept, *granted)
                if len(grants) > max(MAX_GRANTS, len(record.grants)):
                    raise InvalidArgument(
                        f"namespace {namespace} has {MAX_GRANTS:,} grants, the most there can be;"
                        " let several users share a role"
                    )
                if grants != record.grants:
                    await self._namespaces.update(replace(record, grants=grants), version)
            except NotFound:
                raise namespace_not_found(tenant, name) from None
            return _permissions(grants)

        return await change_in_order(self._store, attempt, f"namespace {namespace}")


def check_prefix(prefix: str) -> None:
    """Raise InvalidArgument for a prefix that no subscription can have."""
    if (size := len(prefix.encode())) > MAX_PREFIX_BYTES:
        raise InvalidArgument(
            f"the prefix of subscriptions has {size:,} bytes; use at most {MAX_PREFIX_BYTES:,}"
        )


def _administrators(roles: Sequence[str]) -> tuple[Permission, ...]:
    return tuple(Permission(role, (ADMIN,)) for role in dict.fromkeys(roles))


def _permissions(grants: Sequence[Grant]) -> tuple[Permission, ...]:
    return tuple(
        Permission(one.role, one.actions, one.topic, one.subscription_prefix)
        for one in sorted(grants, key=lambda one: (one.topic, one.role))
    )


def _place(namespace: str, topic: str) -> tuple[str, str]:
    """The namespace, and the full name of the topic if there is one. Raises InvalidArgument."""
    if topic and not namespace:
        name = TopicName.parse(topic).base
        return f"{name.tenant}/{name.namespace}", name.full
    if topic or not namespace:
        raise InvalidArgument("name one of a tenant, a namespace and a topic")
    TopicName.parse(f"{namespace}/any")
    return namespace, ""
