"""The messages that describe and change the SCRAM credentials of users."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from broker.protocols.kafka.codec import Int8, Int16, Int32


@dataclass(slots=True)
class UserName:
    name: str = ""


@dataclass(slots=True)
class DescribeUserScramCredentialsRequest:
    users: Sequence[UserName] | None = None


@dataclass(slots=True)
class CredentialInfo:
    mechanism: Int8 = 0
    iterations: Int32 = 0


@dataclass(slots=True)
class DescribedUser:
    name: str = ""
    error: Int16 = 0
    message: str | None = None
    credentials: Sequence[CredentialInfo] = ()


@dataclass(slots=True)
class DescribeUserScramCredentialsResponse:
    throttle_ms: Int32 = 0
    error: Int16 = 0
    message: str | None = None
    users: Sequence[DescribedUser] = ()


@dataclass(slots=True)
class Deletion:
    name: str = ""
    mechanism: Int8 = 0


@dataclass(slots=True)
class Upsertion:
    name: str = ""
    mechanism: Int8 = 0
    iterations: Int32 = 0
    salt: bytes = field(default=b"", repr=False)
    salted_password: bytes = field(default=b"", repr=False)


@dataclass(slots=True)
class AlterUserScramCredentialsRequest:
    deletions: Sequence[Deletion] = ()
    upsertions: Sequence[Upsertion] = ()


@dataclass(slots=True)
class AlteredUser:
    name: str = ""
    error: Int16 = 0
    message: str | None = None


@dataclass(slots=True)
class AlterUserScramCredentialsResponse:
    throttle_ms: Int32 = 0
    users: Sequence[AlteredUser] = ()
