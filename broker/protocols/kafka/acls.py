"""Describes, creates and deletes the ACLs of a connection's namespace."""

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from typing import Final

from broker.api.refusal import Refusal
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.errors import ACLS, FAILURES, KafkaCode, described
from broker.protocols.kafka.messages import acls as wire
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from broker.service.administration.requests import AuditEntry
from magnetar.admin.acl_values import Acl, AclFilter
from magnetar.errors import InvalidArgument
from tenants.acl_index import OPERATIONS, RESOURCE_TYPES
from tenants.acls import MATCH, check_acl

# The code 1 is ANY, which is "" in a filter.
_TYPES: Final = dict(enumerate(("", *RESOURCE_TYPES), 1))
_PATTERNS: Final = dict(enumerate(("", MATCH, "literal", "prefixed"), 1))
_OPERATIONS: Final = dict(enumerate(("", *OPERATIONS), 1))
_PERMISSIONS: Final = dict(enumerate(("", "deny", "allow"), 1))
_CODES: Final = {
    name: code
    for names in (_TYPES, _PATTERNS, _OPERATIONS, _PERMISSIONS)
    for code, name in names.items()
}


class Acls:
    """Handles DescribeAcls, CreateAcls and DeleteAcls, for administrators of the tenant."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client

    @property
    def _namespace(self) -> str:
        return f"{self._client.namespace.tenant}/{self._client.namespace.namespace}"

    def _request(
        self, operation: ops.Declared, audit: str = ""
    ) -> AbstractAsyncContextManager[AdministrationApi]:
        client = self._client
        if not client.broker.access.on:  # tools expect this of a Kafka without an authorizer
            raise Refusal(
                KafkaCode.SECURITY_DISABLED,
                "ACLs have no effect without access control; use --access-control enforce",
            )
        entry = AuditEntry(f"{audit} in namespace {self._namespace}") if audit else None
        return client.context.administration.request(
            client.principal, operation, client.namespace, audit=entry
        )

    async def describe(self, request: wire.DescribeAclsRequest) -> wire.DescribeAclsResponse:
        """Return the ACLs that match a filter, grouped by resource."""
        try:
            async with self._request(ops.Acls.list) as api:
                wanted = _filter(request)
                found = () if wanted is None else await api.acls.list(self._namespace, wanted)
        except FAILURES as error:
            return wire.DescribeAclsResponse(0, *described(error, ACLS))
        resources: dict[tuple[int, str, int], list[wire.Acl]] = {}
        for one in found:
            resources.setdefault(_resource(one), []).append(wire.Acl(*_entry(one)))
        return wire.DescribeAclsResponse(
            resources=[wire.ResourceAcls(*key, acls) for key, acls in resources.items()]
        )

    async def create(self, request: wire.CreateAclsRequest) -> wire.CreateAclsResponse:
        """Store the valid ACLs in one write. An invalid one fails alone."""
        results, valid = [wire.CreatedAcl() for _ in request.acls], list[Acl]()
        for one, result in zip(request.acls, results, strict=True):
            try:
                valid.append(_acl(one, self._client.namespace.tenant))
            except InvalidArgument as error:
                result.error, result.message = described(error, ACLS)
        try:
            async with self._request(ops.Acls.create, f"create the ACLs {valid!r:.2000}") as api:
                await api.acls.create(self._namespace, valid)
        except FAILURES as error:
            failed = wire.CreatedAcl(*described(error, ACLS))
            results = [one if one.error else failed for one in results]
        return wire.CreateAclsResponse(results=results)

    async def delete(self, request: wire.DeleteAclsRequest) -> wire.DeleteAclsResponse:
        """Delete the ACLs that match each filter, and return them."""
        return wire.DeleteAclsResponse(results=[await self._delete(x) for x in request.filters])

    async def _delete(self, given: wire.DescribeAclsRequest) -> wire.DeletedAcls:
        try:
            wanted = _filter(given)
            async with self._request(ops.Acls.delete, f"delete the ACLs {wanted!r:.500}") as api:
                found = () if wanted is None else await api.acls.delete(self._namespace, wanted)
        except FAILURES as error:
            return wire.DeletedAcls(*described(error, ACLS))
        rows = [(*_resource(one), *_entry(one)) for one in found]
        return wire.DeletedAcls(acls=[wire.DeletedAcl(0, None, *one) for one in rows])


def _resource(acl: Acl) -> tuple[int, str, int]:
    return _CODES[acl.resource_type], acl.name, _CODES[acl.pattern_type]


def _entry(acl: Acl) -> tuple[str, str, int, int]:
    return acl.principal, acl.host, _CODES[acl.operation], _CODES[acl.permission]


def _name(names: Mapping[int, str], code: int) -> str:
    return names.get(code, f"code {code}")


def _fields(given: wire.NewAcl | wire.DescribeAclsRequest) -> tuple[str, ...]:
    return (
        given.principal or "",
        _name(_OPERATIONS, given.operation),
        _name(_TYPES, given.kind),
        given.name or "",
        _name(_PATTERNS, given.pattern_kind),
        _name(_PERMISSIONS, given.permission),
        given.host or "",
    )


def _acl(given: wire.NewAcl, tenant: str) -> Acl:
    check_acl(acl := Acl(*_fields(given)), tenant)
    return acl


def _filter(given: wire.DescribeAclsRequest) -> AclFilter | None:
    """Return None if no ACL can match: only null matches any text, and Kafka has more types."""
    if "" in (given.name, given.principal, given.host) or given.kind > max(_TYPES):
        return None
    return AclFilter(*_fields(given))
