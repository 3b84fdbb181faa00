"""Presents the byte rates of the connection's tenant as the quotas of Kafka's default user."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from broker.access.rules import Resource
from broker.api.refusal import Refusal
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.errors import ACLS, FAILURES, KafkaCode, described
from broker.protocols.kafka.messages import quotas as wire
from broker.protocols.kafka.rights import as_cluster
from broker.service.administration import operations as ops
from broker.service.administration.requests import AuditEntry
from magnetar.abridge import quoted
from tenants.acl_index import DESCRIBE_CONFIGS
from tenants.tenant_limits import MAX_VALUE

LIMITS: Final = {
    "producer_byte_rate": "publish_rate_bytes",
    "consumer_byte_rate": "dispatch_rate_bytes",
}
"""The tenant's limit for each quota that can be set."""
USER, CLIENT_ID, IP = _ENTITY_TYPES = ("user", "client-id", "ip")
EXACT, DEFAULT, ANY = range(3)
_DEFAULT_USER: Final = [wire.Entity(USER, None)]


class Quotas:
    """Handles DescribeClientQuotas and AlterClientQuotas."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client

    async def describe(
        self, request: wire.DescribeClientQuotasRequest
    ) -> wire.DescribeClientQuotasResponse:
        """Return the default user's quotas, if it has any and matches the filters."""
        client = self._client
        try:
            async with client.context.administration.request(
                client.principal,
                ops.Policies.of_namespace,
                as_cluster(client, DESCRIBE_CONFIGS),
                audit=None,
            ) as api:
                _check_filters(request.filters)
                limits = await api.tenant_limits.get(client.namespace.tenant)
        except FAILURES as error:
            return wire.DescribeClientQuotasResponse(0, *described(error, ACLS), None)
        values = [
            wire.QuotaValue(key, float(value))
            for key, name in LIMITS.items()
            if (value := getattr(limits, name))
        ]
        matches = all(x.entity_type == USER and x.match_type != EXACT for x in request.filters)
        is_found = values and matches and (request.filters or not request.is_strict)
        return wire.DescribeClientQuotasResponse(
            quotas=[wire.ClientQuota(_DEFAULT_USER, values)] if is_found else []
        )

    async def alter(self, request: wire.AlterClientQuotasRequest) -> wire.AlterClientQuotasResponse:
        """Set or remove quotas, which is for superusers. Each entity fails alone."""
        named = Counter(_identity(one.entity) for one in request.entries)
        results = [wire.AlteredQuota(entity=one.entity) for one in request.entries]
        for entry, result in zip(request.entries, results, strict=True):
            try:
                await self._alter(entry, named[_identity(entry.entity)] > 1, request.validate_only)
            except FAILURES as error:
                result.error, result.message = described(error, ACLS)
        return wire.AlterClientQuotasResponse(entries=results)

    async def _alter(self, entry: wire.QuotaChanges, is_repeated: bool, only_check: bool) -> None:
        client, tenant = self._client, self._client.namespace.tenant
        audit = AuditEntry(f"change the quotas of tenant {tenant}: {entry!r:.500}")
        async with client.context.administration.request(
            client.principal,
            ops.AdministeredLimits.set,
            Resource(tenant),
            audit=None if only_check else audit,
        ) as api:
            if is_repeated:
                raise _invalid("the request names this entity twice; name it once")
            if (changes := _changed_limits(entry)) and not only_check:
                await api.tenant_limits.set(tenant, changes)


def _invalid(message: str) -> Refusal:
    return Refusal(KafkaCode.INVALID_REQUEST, message)


def _identity(entity: Sequence[wire.Entity]) -> frozenset[tuple[str, str | None]]:
    return frozenset((one.entity_type, one.name) for one in entity)


def _check_types(types: Sequence[str], code_if_unknown: KafkaCode) -> None:
    for one in types:
        if one not in _ENTITY_TYPES:
            raise Refusal(
                code_if_unknown if one else KafkaCode.INVALID_REQUEST,
                f"unknown entity type {quoted(one)}; use {' or '.join(_ENTITY_TYPES)}",
            )
    if len({*types}) < len(types) or (IP in types and len(types) > 1):
        raise _invalid("invalid entity; name each type once, and ip only without another type")


def _check_filters(filters: Sequence[wire.QuotaFilter]) -> None:
    _check_types([one.entity_type for one in filters], KafkaCode.UNSUPPORTED_VERSION)
    for one in filters:
        is_known = one.match_type in (EXACT, DEFAULT, ANY)
        if not is_known or (one.match_type == EXACT) != (one.match is not None):
            raise _invalid(
                f"invalid filter with the match type {one.match_type}; use 0 with a name, or 1 or 2"
                " without one"
            )


def _changed_limits(entry: wire.QuotaChanges) -> dict[str, int]:
    """Return the new values of the tenant's limits. Raises Refusal for what they cannot do."""
    if not entry.entity:
        raise _invalid("the entity is empty; name the default user")
    _check_types([one.entity_type for one in entry.entity], KafkaCode.INVALID_REQUEST)
    if len({one.key for one in entry.changes}) < len(entry.changes):
        raise _invalid("the request changes a quota twice; name it once")
    changes: dict[str, int] = {}
    for one in entry.changes:
        if one.key in LIMITS and entry.entity == _DEFAULT_USER:
            changes[LIMITS[one.key]] = 0 if one.removes else _rate(one)
        elif not one.removes:
            raise _invalid(
                f"the quota {quoted(one.key)} is not supported for this entity; set"
                f" {' or '.join(LIMITS)} for the default user, which limits all clients of the"
                " tenant together, or set the rate policies of a topic"
            )
    return changes


def _rate(change: wire.QuotaChange) -> int:
    if not (0 < change.value <= MAX_VALUE + 1 and change.value.is_integer()):
        raise _invalid(f"invalid {change.key} {change.value}; use a positive whole number")
    return min(int(change.value), MAX_VALUE)  # the largest long is rounded up as a double
