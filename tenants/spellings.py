"""Makes a permission hold for a user or a queue under each spelling of its name.

Brokers compare roles and topics as text. A permission that has a login name or a queue's own name
is therefore stored with copies that have the role and the topic. Lists leave the copies out.
"""

import unicodedata
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from magnetar.abridge import quoted
from magnetar.admin.acl_values import Acl, PatternPermission
from magnetar.errors import InvalidArgument, InvalidFrame, NotFound
from magnetar.mqtt_filters import split_grant_topic
from magnetar.topic import check_name
from metadata.tenants import Grant
from metadata.users import UserRepository, are_separate
from tenants.queue_names import topic_spelling
from tenants.roles import is_user_name, split_role, tenant_role

USER: Final = "User:"

"""A stored permission. A text is the role of a tenant's administrator."""


def role_spelling(tenant: str, name: str) -> str:
    """Return the role of the tenant's user that logs in with this name, or else the name.

    A login name is TENANT/USER, with a namespace and an MQTT topic in between on some ports.
    """
    name = unicodedata.normalize("NFC", name)
    if not name.startswith(f"{tenant}/"):
        return name
    *place, user = name.split("/")
    is_login = len(place) <= 3 or place[3:] == [tenant]
    return tenant_role(tenant, user) if is_login and all(place) and is_user_name(user) else name


def plain_name(tenant: str, name: str) -> str:
    """Return what all spellings of a tenant's user or group have in common."""
    role = role_spelling(tenant, name)
    home, plain = split_role(role)
    return plain if home == tenant else role


def holder_of[Entry: (str, Grant, Acl, PatternPermission)](entry: Entry) -> str:
    """Return the name of the user, role or group in a permission."""
    if isinstance(entry, str):
        return entry
    if isinstance(entry, Acl):
        return entry.principal.removeprefix(USER)
    return entry.role


def with_holder[Entry: (str, Grant, Acl, PatternPermission)](entry: Entry, role: str) -> Entry:
    if holder_of(entry) == role:
        return entry
    if isinstance(entry, str):
        return role
    if isinstance(entry, Acl):
        return replace(entry, principal=USER + role)
    return replace(entry, role=role)


def queue_topic_spelling(topic: str) -> str:
    """Return the topic of the queue that the full name in a grant may mean."""
    if not topic.startswith("persistent://") or split_grant_topic(topic)[1]:
        return topic
    namespace, _, local = topic.rpartition("/")
    return f"{namespace}/{topic_spelling(local)}"


def on_queue_topic[Entry: (str, Grant, Acl, PatternPermission)](entry: Entry) -> Entry:
    """Return a permission with the name of a queue replaced by that of its topic."""
    if isinstance(entry, Grant):
        topic = queue_topic_spelling(entry.topic)
        return entry if topic == entry.topic else replace(entry, topic=topic)
    if isinstance(entry, Acl) and entry.resource_type == "topic":
        name = topic_spelling(entry.name)
        return entry if name == entry.name else replace(entry, name=name)
    return entry


def with_copies[Entry: (str, Grant, Acl, PatternPermission)](
    tenant: str, entries: Iterable[Entry]
) -> list[Entry]:
    """Return what is stored for these permissions. Each is followed by its copies."""
    found: list[Entry] = []
    for entry in entries:
        role = role_spelling(tenant, holder_of(entry))
        for spelled in (entry, on_queue_topic(entry)):
            found += (spelled, with_holder(spelled, role))
    return list(dict.fromkeys(found))


def without_copies[Entry: (str, Grant, Acl, PatternPermission)](
    tenant: str, entries: Iterable[Entry]
) -> list[Entry]:
    """Return stored permissions as they were given."""
    stored = list(entries)
    copies = {copy for entry in stored for copy in with_copies(tenant, [entry])[1:]}
    return [entry for entry in stored if entry not in copies]


@dataclass(frozen=True, slots=True)
class Holder:
    """The name in a call that changes permissions, and the stored users that it can mean."""

    tenant: str
    given: str
    plain: str
    is_tenants_user: bool = False
    is_clusters_user: bool = False

    @classmethod
    async def find(cls, users: UserRepository, tenant: str, given: str) -> Holder:
        plain = plain_name(tenant, given)
        return cls(
            tenant,
            given,
            plain,
            is_tenants_user=await user_exists(users, tenant, plain),
            is_clusters_user=await user_exists(users, "", plain),
        )

    def is_named(self, stored: str) -> bool:
        """Return whether the call also changes the permissions that are stored under this name.

        Unless the tenant has such a user, `app` and `shop/app` are the roles of two tokens. If the
        cluster has a user `app`, that name is changed only by a call that gives it.
        """
        if plain_name(self.tenant, stored) != self.plain:
            return False
        if stored in (self.given, role_spelling(self.tenant, self.given)):
            return True
        if self.is_clusters_user and self.plain in (stored, self.given):
            return False
        return self.is_tenants_user or stored == tenant_role(self.tenant, self.plain)

    def is_wider(self, stored: str) -> bool:
        """Return whether a stored name also applies to a token that the given one does not mean."""
        return stored == self.plain != self.given

    def check_removal(self, stored: Iterable[str]) -> None:
        """Refuse to remove nothing from a holder that has the permission by its plain name."""
        names = {*stored}
        is_confined = self.is_tenants_user or bool(split_role(self.given)[0])
        if is_confined and self.plain in names and not any(map(self.is_named, names)):
            raise InvalidArgument(
                f"{quoted(self.given)} has this permission as {quoted(self.plain)}, which is also"
                f" the name of a user or role of the cluster; remove it from {quoted(self.plain)}"
            )


async def check_holders(users: UserRepository, tenant: str, names: Iterable[str]) -> None:
    """Refuse to give a right in a tenant to a user of another, for whom it has no effect."""
    for name in dict.fromkeys(names):
        home = split_role(name)[0] or await _home_of_login(users, tenant, name)
        if home not in ("", tenant):
            raise InvalidArgument(
                f"{quoted(name)} belongs to the tenant {home}, and can have no rights in {tenant};"
                f" name a user of {tenant} or of the cluster"
            )


async def _home_of_login(users: UserRepository, tenant: str, name: str) -> str:
    """Return the other tenant whose stored user has this login name, or "" for a token's role."""
    home, slash, _ = name.partition("/")
    if not slash or home == tenant:
        return ""
    try:
        check_name(home, "tenant")
    except InvalidArgument:
        return ""
    return home if await user_exists(users, home, plain_name(home, name)) else ""


async def is_name_taken(users: UserRepository, tenant: str, name: str) -> bool:
    """Return whether a plain name means only the cluster's user, even if the tenant gets one."""
    if not await user_exists(users, "", name):
        return False
    try:
        return are_separate((await users.get(tenant, name))[0], (await users.get("", name))[0])
    except NotFound, InvalidFrame:
        return True


async def user_exists(users: UserRepository, tenant: str, name: str) -> bool:
    """Return whether a tenant has a stored user of this name. The tenant "" is the cluster."""
    try:
        return is_user_name(name) and bool(await users.get(tenant, name))
    except NotFound:
        return False
    except InvalidFrame:  # the permissions of a damaged user can still be revoked
        return True
