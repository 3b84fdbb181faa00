"""Validates, stores, lists and deletes the ACLs of namespaces."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from magnetar.abridge import quoted
from magnetar.admin.acl_values import Acl, AclFilter
from magnetar.errors import InvalidArgument, NotFound, NotSupported
from magnetar.topic import TopicName
from metadata.levels import ACLS
from metadata.records import encode_record
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository, acl_fields
from tenants.acl_index import ANY, CLUSTER, CLUSTER_NAME, OPERATIONS, RESOURCE_TYPES, TOPIC, USER
from tenants.administration import change_in_order, namespace_not_found

MAX_ACLS: Final = 2_000
MAX_TOTAL_BYTES: Final = 256 << 10
"""The limits per namespace, whose one metadata record holds all its ACLs."""
MAX_NAME_BYTES: Final = 1_024
MATCH: Final = "match"
_CHOICES: Final[Mapping[str, Sequence[str]]] = {
    "operation": OPERATIONS,
    "resource_type": RESOURCE_TYPES,
    "pattern_type": ("literal", "prefixed"),
    "permission": ("allow", "deny"),
}


class AclAdministration:
    """Manages the ACLs of a namespace, which is given as tenant/namespace.

    All methods raise InvalidArgument or ResourceNotFound. `level` returns the newest format version
    that all brokers can read.
    """

    def __init__(self, store: MetadataStore, level: Callable[[], int]) -> None:
        self._store = store
        self._namespaces = NamespaceRepository(store)
        self._level = level

    async def create(self, namespace: str, acls: Sequence[Acl]) -> None:
        """Store all of the ACLs or none. One that exists is no error."""
        for one in acls:
            check_acl(one)
        if self._level() < ACLS:
            raise NotSupported(
                "cannot create ACLs during an upgrade, because older brokers would ignore them; try"
                " again ten minutes after all brokers were upgraded"
            )

        def add(stored: tuple[Acl, ...]) -> tuple[Acl, ...]:
            result = tuple(sorted({*stored, *acls}))
            size = len(encode_record({"acls": [*map(acl_fields, result)]}))
            if len(result) > len(stored) and (len(result) > MAX_ACLS or size > MAX_TOTAL_BYTES):
                raise InvalidArgument(
                    f"namespace {namespace} would have {len(result):,} ACLs of {size:,} bytes; the"
                    f" limits are {MAX_ACLS:,} and {MAX_TOTAL_BYTES:,}; use prefixes or groups"
                )
            return result

        await self._change(namespace, add)

    async def list(self, namespace: str, wanted: AclFilter) -> tuple[Acl, ...]:
        """Return the sorted ACLs that match the filter."""
        _check_filter(wanted)
        tenant, name = split_namespace(namespace)
        try:
            record, _ = await self._namespaces.get(tenant, name)
        except NotFound:
            raise namespace_not_found(tenant, name) from None
        return _matching(record.acls, wanted)

    async def delete(self, namespace: str, wanted: AclFilter) -> tuple[Acl, ...]:
        """Delete the ACLs that match the filter, and return them."""
        _check_filter(wanted)
        before = await self._change(
            namespace, lambda stored: tuple(one for one in stored if not _matches(one, wanted))
        )
        return _matching(before, wanted)

    async def _change(
        self, namespace: str, change: Callable[[tuple[Acl, ...]], tuple[Acl, ...]]
    ) -> tuple[Acl, ...]:
        """Apply a change, and return the ACLs from before it."""
        tenant, name = split_namespace(namespace)

        async def attempt() -> tuple[Acl, ...]:
            try:
                record, version = await self._namespaces.get(tenant, name)
                if (acls := change(record.acls)) != record.acls:
                    await self._namespaces.update(replace(record, acls=acls), version)
            except NotFound:
                raise namespace_not_found(tenant, name) from None
            return record.acls

        return await change_in_order(self._store, attempt, f"namespace {namespace}")


def check_acl(acl: Acl) -> None:
    """Raise InvalidArgument for an invalid ACL, such as a denial that could never apply."""
    for field, choices in _CHOICES.items():
        _check_choice(field, getattr(acl, field), choices)
    for field, text in (("name", acl.name), ("principal", acl.principal), ("host", acl.host)):
        if not 0 < len(text.encode()) <= MAX_NAME_BYTES:
            raise InvalidArgument(
                f"invalid {field} {quoted(text)} of an ACL; use 1 to {MAX_NAME_BYTES:,} bytes"
            )
    if not acl.principal.startswith(USER) or acl.principal == USER:
        raise InvalidArgument(
            f"invalid principal {quoted(acl.principal)}; use User:NAME for a role or group, or"
            " User:* for all"
        )
    if acl.resource_type == CLUSTER and acl.name != CLUSTER_NAME:
        raise InvalidArgument(f"invalid cluster name {quoted(acl.name)}; use {CLUSTER_NAME}")
    if acl.resource_type == TOPIC and "/" in acl.name:
        raise InvalidArgument(
            f"invalid topic name {quoted(acl.name)} in an ACL; use the name within the namespace"
        )
    if acl.host != ANY:
        try:
            ip_address(acl.host)
        except ValueError:
            raise InvalidArgument(
                f"invalid host {quoted(acl.host)}; use an IP address, or * for all"
            ) from None


def _check_filter(wanted: AclFilter) -> None:
    for field, choices in _CHOICES.items():
        if value := getattr(wanted, field):
            _check_choice(field, value, [*choices, MATCH] if field == "pattern_type" else choices)


def _check_choice(field: str, value: str, choices: Sequence[str]) -> None:
    if value not in choices:
        raise InvalidArgument(
            f"invalid {field.replace('_', ' ')} {quoted(value)}; use one of {', '.join(choices)}"
        )


def _matching(acls: Iterable[Acl], wanted: AclFilter) -> tuple[Acl, ...]:
    return tuple(sorted(one for one in acls if _matches(one, wanted)))


def _matches(acl: Acl, wanted: AclFilter) -> bool:
    fields = ("principal", "operation", "resource_type", "permission", "host")
    if any(getattr(wanted, one) not in ("", getattr(acl, one)) for one in fields):
        return False
    if wanted.pattern_type != MATCH:
        return wanted.pattern_type in ("", acl.pattern_type) and wanted.name in ("", acl.name)
    if acl.pattern_type == "prefixed":
        return not wanted.name or wanted.name.startswith(acl.name)
    return not wanted.name or acl.name in (wanted.name, ANY)


def split_namespace(namespace: str) -> tuple[str, str]:
    """Return the two parts of tenant/namespace. Raises InvalidTopicName."""
    name = TopicName.parse(f"{namespace}/any")
    return name.tenant, name.namespace
