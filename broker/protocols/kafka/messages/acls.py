"""The messages that describe, create and delete ACLs."""

from collections.abc import Sequence
from dataclasses import dataclass

from broker.protocols.kafka.codec import Int8, Int16, Int32


@dataclass(slots=True)
class DescribeAclsRequest:
    """A filter. DeleteAcls has a list of the same."""

    kind: Int8 = 0
    name: str | None = None
    pattern_kind: Int8 = 0
    principal: str | None = None
    host: str | None = None
    operation: Int8 = 0
    permission: Int8 = 0


@dataclass(slots=True)
class Acl:
    principal: str = ""
    host: str = ""
    operation: Int8 = 0
    permission: Int8 = 0


@dataclass(slots=True)
class ResourceAcls:
    kind: Int8 = 0
    name: str = ""
    pattern_kind: Int8 = 0
    acls: Sequence[Acl] = ()


@dataclass(slots=True)
class DescribeAclsResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    resources: Sequence[ResourceAcls] = ()


@dataclass(slots=True)
class NewAcl:
    kind: Int8 = 0
    name: str = ""
    pattern_kind: Int8 = 0
    principal: str = ""
    host: str = ""
    operation: Int8 = 0
    permission: Int8 = 0


@dataclass(slots=True)
class CreateAclsRequest:
    acls: Sequence[NewAcl] = ()


@dataclass(slots=True)
class CreatedAcl:
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class CreateAclsResponse:
    throttle_ms: Int32 = 0
    results: Sequence[CreatedAcl] = ()


@dataclass(slots=True)
class DeleteAclsRequest:
    filters: Sequence[DescribeAclsRequest] = ()


@dataclass(slots=True)
class DeletedAcl:
    error: Int16 = 0
    message: str | None = None
    kind: Int8 = 0
    name: str = ""
    pattern_kind: Int8 = 0
    principal: str = ""
    host: str = ""
    operation: Int8 = 0
    permission: Int8 = 0


@dataclass(slots=True)
class DeletedAcls:
    error: Int16 = 0
    message: str | None = None
    acls: Sequence[DeletedAcl] = ()


@dataclass(slots=True)
class DeleteAclsResponse:
    throttle_ms: Int32 = 0
    results: Sequence[DeletedAcls] = ()
