"""The messages that describe and change client quotas."""

from collections.abc import Sequence
from dataclasses import dataclass

from broker.protocols.kafka.codec import Bool, Float64, Int8, Int16, Int32


@dataclass(slots=True)
class QuotaFilter:
    entity_type: str = ""
    match_type: Int8 = 0
    match: str | None = None


@dataclass(slots=True)
class DescribeClientQuotasRequest:
    filters: Sequence[QuotaFilter] = ()
    is_strict: Bool = False


@dataclass(slots=True)
class Entity:
    entity_type: str = ""
    name: str | None = None


@dataclass(slots=True)
class QuotaValue:
    key: str = ""
    value: Float64 = 0.0


@dataclass(slots=True)
class ClientQuota:
    entity: Sequence[Entity] = ()
    values: Sequence[QuotaValue] = ()


@dataclass(slots=True)
class DescribeClientQuotasResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    quotas: Sequence[ClientQuota] | None = ()


@dataclass(slots=True)
class QuotaChange:
    key: str = ""
    value: Float64 = 0.0
    removes: Bool = False


@dataclass(slots=True)
class QuotaChanges:
    entity: Sequence[Entity] = ()
    changes: Sequence[QuotaChange] = ()


@dataclass(slots=True)
class AlterClientQuotasRequest:
    entries: Sequence[QuotaChanges] = ()
    validate_only: Bool = False


@dataclass(slots=True)
class AlteredQuota:
    error: Int16 = 0
    message: str | None = None
    entity: Sequence[Entity] = ()


@dataclass(slots=True)
class AlterClientQuotasResponse:
    throttle_ms: Int32 = 0
    entries: Sequence[AlteredQuota] = ()
