"""Writes the definitions of namespaces in RabbitMQ's format, on behalf of the current principal."""

from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Final

from broker.access.context import require_principal
from broker.access.rules import Resource, namespace_resource
from broker.features.queues.routing.policies import CLASSIC
from broker.features.queues.routing.topology import BUILT_IN
from broker.service.administration.definitions.services import Services
from broker.service.administration.definitions.values import (
    OPERATOR_POLICY,
    OWN_DEFAULTS,
    Json,
    shown_tags,
    virtual_host_of,
)
from broker.service.administration.operation import reads
from magnetar import __version__
from magnetar.abridge import quoted
from magnetar.admin.acl_values import PatternPermission
from magnetar.admin.definitions import OWN_HASH, RABBITMQ_HASH
from magnetar.errors import InvalidArgument, ResourceNotFound
from metadata.users import UserRecord, UserRepository
from tenants.exported_hashes import exported_hash
from tenants.roles import split_role
from tenants.spellings import is_name_taken, user_exists

FORMAT_VERSION: Final = "4.2.5"
"""The release of RabbitMQ whose format this is."""
_SECTIONS: Final = ("parameters", "policies", "queues", "exchanges", "bindings", OWN_DEFAULTS)
_ALGORITHMS: Final = {20: "md5", 36: "sha256", 68: "sha512"}
"""By the size of the salt and the hash."""


def permission_fields(namespace: str, permission: PatternPermission) -> Json:
    """Return a permission as RabbitMQ shows it."""
    fields = asdict(permission)
    return {"user": fields.pop("role"), "vhost": virtual_host_of(namespace), **fields}


class DefinitionsExporter:
    """Exports namespaces that the caller administers. Hashes need the right to export users."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._access = services.broker.access

    @reads("definitions.export", is_audited=True)
    async def of_namespaces(self, names: Sequence[str] = ()) -> Json:
        """Return the definitions of these namespaces, or of all that the caller administers."""
        document = _document(
            "users", "vhosts", "permissions", "topic_permissions", "global_parameters"
        )
        names = sorted({*names}) or await self._administered()
        for name in names:
            await self._access.check(
                require_principal(), "permissions.list", namespace_resource(name)
            )
            host = {"vhost": virtual_host_of(name)}
            permissions = await self._services.patterns.stored(name)
            tenant = name.partition("/")[0]
            for one in permissions:
                if await self._is_of_namesake(tenant, one.role):
                    continue
                home, role = split_role(one.role)
                named = {"user": role} if home == tenant else {}
                document["permissions"].append(permission_fields(name, one) | named)
            own = await self.of_one(name)
            metadata = own["metadata"]
            document["vhosts"].append({"name": host["vhost"], **metadata, "metadata": metadata})
            for section in _SECTIONS:
                document[section] += (host | one for one in own[section])
        tenants = sorted({one.partition("/")[0] for one in names})
        document["users"] = await self._users(tenants, {x["user"] for x in document["permissions"]})
        return document

    async def _is_of_namesake(self, tenant: str, role: str) -> bool:
        """Return whether the file would give the tenant's user a right of the cluster's user."""
        users = UserRepository(self._services.store)
        return await is_name_taken(users, tenant, role) and await user_exists(users, tenant, role)

    async def _administered(self) -> list[str]:
        caller, tenants, found = require_principal(), self._services.tenants, list[str]()
        for tenant in await tenants.list_tenants():
            if await self._access.allows(caller, "permissions.list", Resource(tenant)):
                found += await tenants.list_namespaces(tenant)
        if not found:
            await self._access.check(caller, "permissions.list", Resource(caller.tenant))
        return found

    @reads("exchanges.list")
    async def of_one(self, namespace: str) -> Json:
        """Return the content of one namespace, without its name, users and permissions."""
        exchanges, document = self._services.exchanges, _document()
        defaults = await exchanges.defaults(namespace)
        document[OWN_DEFAULTS].append(asdict(defaults))
        kind = defaults.queue_type or CLASSIC
        description, tags = await self._services.labels.get(namespace)
        document["metadata"] = {
            "description": description,
            "tags": [*tags],
            "default_queue_type": kind,
        }
        for policy in await exchanges.policies(namespace):
            value = _fields(policy, "pattern", "definition", "priority")
            value["apply-to"] = policy.apply_to
            if policy.is_operator:
                parameter = {"component": OPERATOR_POLICY, "name": policy.name, "value": value}
                document["parameters"].append(parameter)
            else:
                document["policies"].append({"name": policy.name, **value})
        declared = "name", "durable", "auto_delete", "arguments"
        queues = [
            one
            for one in await _all(exchanges.queues, namespace)
            if not one.exclusive and (one.durable or not one.auto_delete)
        ]
        document["queues"] = [_fields(one, *declared) for one in queues]
        document["exchanges"] = [
            _fields(one, *declared, "type", "internal")
            for one in await _all(exchanges.exchanges, namespace)
            if one.name not in BUILT_IN
        ]
        known = {(False, one.name) for one in queues}
        known.update((True, x) for x in (*BUILT_IN, *(x["name"] for x in document["exchanges"])))
        document["bindings"] = [
            {"source": one.exchange, "destination_type": "exchange" if one.to_exchange else "queue"}
            | _fields(one, "destination", "routing_key", "arguments")
            for one in await _all(exchanges.bindings, namespace)
            if known.issuperset([(True, one.exchange), (one.to_exchange, one.destination)])
        ]
        return document

    async def _users(self, tenants: list[str], permitted: set[str]) -> list[Json]:
        """Return the tenants' users, and each other role that has patterns or administers them.

        RabbitMQ's administrator has every virtual host, so only one of all tenants gets the tag.
        """
        services, caller = self._services, require_principal()
        records: dict[str, UserRecord] = {}
        administrators = []
        for tenant in tenants:
            await self._access.check(caller, "users.list", Resource(tenant))
            held = await services.tenants.administrators(tenant)
            roles = [split_role(x) for x in held if not await self._is_of_namesake(tenant, x)]
            administrators.append({name for home, name in roles if home in ("", tenant)})
            for name in await services.users.list(tenant):
                record = await services.users.get(tenant, name)
                first = records.setdefault(name, record)
                if (first.passwords, first.groups) != (record.passwords, record.groups):
                    raise InvalidArgument(
                        f"tenants {first.tenant} and {tenant} have different users with the name"
                        f" {quoted(name)}; export the namespaces of one tenant at a time"
                    )
        tagged = set.intersection(*administrators) if administrators else set[str]()
        with_hashes = await self._access.allows(caller, "users.export", Resource())
        users = []
        for name in sorted({*records, *permitted, *tagged}):
            if with_hashes and name not in records:
                with suppress(ResourceNotFound, InvalidArgument):
                    records[name] = await services.users.get("", name)
            tags = shown_tags(records.get(name), is_administrator=name in tagged)
            user: Json = {"name": name, "tags": tags}
            user |= {"password_hash": "", "hashing_algorithm": "rabbit_password_hashing_sha256"}
            if (stored := records.get(name)) is not None:
                user |= {"groups": [*stored.groups]} if stored.groups else {}
                user |= _hash_fields(stored) if with_hashes else {}
            users.append(user)
        return users


def _document(*sections: str) -> Json:
    return {
        "rabbit_version": FORMAT_VERSION,
        "rabbitmq_version": FORMAT_VERSION,
        "product_name": "Magnetar",
        "product_version": __version__,
        **{name: [] for name in (*sections, *_SECTIONS)},
    }


def _hash_fields(user: UserRecord) -> Json:
    """Return a user's hash in RabbitMQ's field if it came from there, and else in our own."""
    fields: Json = {}
    hashed = user.passwords[0].imported_hash if user.passwords else ""
    if hashed.startswith(RABBITMQ_HASH):
        content = b64decode(hashed.removeprefix(RABBITMQ_HASH) + "==")
        fields["password_hash"] = b64encode(content).decode()
        fields["hashing_algorithm"] = f"rabbit_password_hashing_{_ALGORITHMS[len(content)]}"
    if len(user.passwords) > bool(fields):
        fields[OWN_HASH] = exported_hash(user.passwords)
    return fields


def _fields(item: object, *names: str) -> Json:
    return {name: getattr(item, name) for name in names}


async def _all[Item](
    page_of: Callable[[str, str], Awaitable[tuple[list[Item], str]]], namespace: str
) -> list[Item]:
    found, page = await page_of(namespace, "")
    while page:
        more, page = await page_of(namespace, page)
        found += more
    return found
