"""Changes the administrators of tenants, and the grants on namespaces and topics."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from magnetar.admin.values import Permission
from magnetar.errors import InvalidArgument, NotFound
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from metadata.tenants import Grant, NamespaceRepository, TenantRepository
from metadata.users import UserRepository
from tenants.administration import change_in_order, namespace_not_found, tenant_not_found
from tenants.roles import check_roles, size_of
from tenants.spellings import (
    Holder,
    check_holders,
    queue_topic_spelling,
    with_copies,
    without_copies,
)

ADMIN: Final = "admin"
ACTIONS: Final = ("produce", "consume")
MAX_GRANTS: Final = 1_000
"""The maximum number of grants per namespace. A single metadata record must hold all of a
namespace's grants.
"""
MAX_PREFIX_BYTES: Final = 1_024
"""The maximum size of a subscription prefix. Subscription names have the same limit."""
MAX_SHOWN: Final = 3


class PermissionAdministration:
    """Grants, revokes and lists permissions.

    Each call names one target: a tenant, a namespace as tenant/namespace, or a topic.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._tenants = TenantRepository(store)
        self._namespaces = NamespaceRepository(store)
        self._users = UserRepository(store)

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
        """Grant actions to a role, replacing its previous grant on the target under any name.

        Returns all permissions of the tenant or namespace. Raises InvalidArgument or
        ResourceNotFound.
        """
        wanted = checked_actions(
            role,
            actions,
            possible=(ADMIN,) if tenant else ACTIONS,
            subscription_prefix=subscription_prefix,
        )
        if tenant:
            await check_holders(self._users, tenant, [role])
            return await self._change_tenant(
                tenant, lambda roles: (*roles, *with_copies(tenant, [role]))
            )
        namespace, topic = _place(namespace, topic)
        grant = Grant(role, wanted, topic, subscription_prefix)
        holder = await Holder.find(self._users, namespace.partition("/")[0], role)

        def replaced(stored: Sequence[Grant]) -> list[Grant]:
            return [
                held
                for held in _on_target(stored, topic)
                if holder.is_named(held.role)
                and not (holder.is_wider(held.role) and _includes(grant, held))
            ]

        return await self._change_namespace(namespace, [grant], replaced)

    async def grant_all(self, namespace: str, permissions: Iterable[Permission]) -> None:
        """Store the grants of a new namespace in one write. The caller must have validated them."""
        grants = (
            Grant(
                one.role,
                tuple(action for action in ACTIONS if action in one.actions),
                one.topic and _place("", one.topic)[1],
                one.subscription_prefix,
            )
            for one in permissions
        )
        await self._change_namespace(namespace, [*grants], lambda _stored: ())

    async def revoke(
        self, role: str, *, tenant: str = "", namespace: str = "", topic: str = ""
    ) -> tuple[Permission, ...]:
        """Remove a role's grant on the given tenant, namespace or topic, if such a grant exists.

        Grants on wider or narrower targets are kept. Returns the remaining permissions of the
        tenant or namespace. Raises ResourceNotFound.
        """
        if not tenant:
            namespace, topic = _place(namespace, topic)
        holder = await Holder.find(self._users, tenant or namespace.partition("/")[0], role)

        def others(roles: tuple[str, ...]) -> tuple[str, ...]:
            holder.check_removal(roles)
            return tuple(held for held in roles if not holder.is_named(held))

        def revoked(stored: Sequence[Grant]) -> list[Grant]:
            grants = _on_target(stored, topic)
            holder.check_removal(held.role for held in grants)
            return [held for held in grants if holder.is_named(held.role)]

        if tenant:
            return await self._change_tenant(tenant, others)
        return await self._change_namespace(namespace, [], revoked)

    async def of_role(self, namespace: str, role: str) -> tuple[Permission, ...]:
        """Return a role's grants in a namespace, under all names that `revoke` would remove."""
        tenant, _, name = _place(namespace, "")[0].partition("/")
        holder = await Holder.find(self._users, tenant, role)
        grants = await self._grants(tenant, name)
        return _permissions([grant for grant in grants if holder.is_named(grant.role)])

    async def list(self, *, tenant: str = "", namespace: str = "") -> tuple[Permission, ...]:
        """Return the permissions of a tenant or a namespace. Raises ResourceNotFound."""
        if tenant:
            try:
                return _administrators(tenant, (await self._tenants.get(tenant))[0].admin_roles)
            except NotFound:
                raise tenant_not_found(tenant) from None
        tenant, _, name = _place(namespace, "")[0].partition("/")
        return _permissions(without_copies(tenant, await self._grants(tenant, name)))

    async def _grants(self, tenant: str, name: str) -> tuple[Grant, ...]:
        try:
            return (await self._namespaces.get(tenant, name))[0].grants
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
            return _administrators(name, roles)

        return await change_in_order(self._store, attempt, f"tenant {name}")

    async def _change_namespace(
        self,
        namespace: str,
        granted: Sequence[Grant],
        to_remove: Callable[[Sequence[Grant]], Iterable[Grant]],
    ) -> tuple[Permission, ...]:
        """Add grants, and remove those that `to_remove` selects among the stored ones."""
        tenant, _, name = namespace.partition("/")
        await check_holders(self._users, tenant, (one.role for one in granted))
        added = {
            (grant.role, grant.topic): grant for grant in (*with_copies(tenant, granted), *granted)
        }

        async def attempt() -> tuple[Permission, ...]:
            try:
                record, version = await self._namespaces.get(tenant, name)
                check_roles((one.role for one in granted), {one.role for one in record.grants})
                removed = {
                    (grant.role, grant.topic) for grant in to_remove(record.grants)
                } | added.keys()
                kept = [one for one in record.grants if (one.role, one.topic) not in removed]
                grants = (*kept, *added.values())
                shown = without_copies(tenant, grants)
                if len(shown) > MAX_GRANTS and len(grants) > len(record.grants):
                    raise InvalidArgument(
                        f"limit of grants reached in namespace {namespace} ({MAX_GRANTS:,}); let"
                        " several users share a role"
                    )
                if grants != record.grants:
                    await self._namespaces.update(replace(record, grants=grants), version)
            except NotFound:
                raise namespace_not_found(tenant, name) from None
            return _permissions(shown)

        return await change_in_order(self._store, attempt, f"namespace {namespace}")


def checked_actions(
    role: str, actions: Sequence[str], *, possible: Sequence[str], subscription_prefix: str = ""
) -> tuple[str, ...]:
    """Return the actions of a grant as they are stored. Raises InvalidArgument."""
    if not role.strip():
        raise InvalidArgument("the role must not be empty")
    wanted = {one.strip().lower() for one in actions}
    if not wanted or not wanted.issubset(possible):
        shown = [one[:80] for one in sorted(wanted.difference(possible))[:MAX_SHOWN]]
        raise InvalidArgument(
            f"invalid actions for this target: expected {' or '.join(possible)}, got"
            f" {', '.join(shown) or 'none'}"
        )
    check_prefix(subscription_prefix)
    if subscription_prefix and "consume" not in wanted:
        raise InvalidArgument(
            "a subscription prefix requires the `consume` action; grant `consume` too, or omit"
            " the prefix"
        )
    return tuple(action for action in possible if action in wanted)


def check_prefix(prefix: str) -> None:
    """Raise InvalidArgument if the prefix is longer than a subscription name can be."""
    if (size := size_of(prefix, "subscription prefix")) > MAX_PREFIX_BYTES:
        raise InvalidArgument(
            f"the subscription prefix has {size:,} bytes; use at most {MAX_PREFIX_BYTES:,}"
        )


def _on_target(grants: Iterable[Grant], topic: str) -> list[Grant]:
    target = queue_topic_spelling(topic)
    return [grant for grant in grants if queue_topic_spelling(grant.topic) == target]


def _includes(grant: Grant, other: Grant) -> bool:
    """Return whether a grant allows all that another on the same target does."""
    return {*other.actions} <= {*grant.actions} and (
        "consume" not in other.actions
        or other.subscription_prefix.startswith(grant.subscription_prefix)
    )


def _administrators(tenant: str, roles: Sequence[str]) -> tuple[Permission, ...]:
    return tuple(
        Permission(role, (ADMIN,)) for role in without_copies(tenant, dict.fromkeys(roles))
    )


def _permissions(grants: Sequence[Grant]) -> tuple[Permission, ...]:
    return tuple(
        Permission(one.role, one.actions, one.topic, one.subscription_prefix)
        for one in sorted(grants, key=lambda one: (one.topic, one.role))
    )


def _place(namespace: str, topic: str) -> tuple[str, str]:
    """Resolve the target of a grant to (tenant/namespace, full topic name).

    The topic name is "" if the target is a namespace. Raises InvalidArgument.
    """
    if topic and not namespace:
        name = TopicName.parse(topic).base
        return f"{name.tenant}/{name.namespace}", name.full
    if topic or not namespace:
        raise InvalidArgument("exactly one of tenant, namespace and topic must be given")
    TopicName.parse(f"{namespace}/any")
    return namespace, ""
