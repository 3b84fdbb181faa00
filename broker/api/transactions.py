"""What the coordinator of a transaction, its participants and its client say to each other.

A *participant* is a partition or plain topic in which a transaction publishes, acknowledges or
commits offsets.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import IntEnum, StrEnum
from typing import Final, NamedTuple

from magnetar.errors import MagnetarError, TransactionError

PULSAR_NAMESPACE: Final = "pulsar/system"
"""The namespace of the coordinators for Pulsar's clients, which name none."""
PULSAR_ASSIGNMENT: Final = f"persistent://{PULSAR_NAMESPACE}/transaction_coordinator_assign"
"""Pulsar's clients look up its partitions to find the coordinators. The topic does not exist."""
PULSAR_COORDINATORS: Final = 16
"""Its partitions. All are alike, but Go's client sends one request at a time to each."""


class Status(IntEnum):
    OPEN = 0
    COMMITTED = 1
    ABORTED = 2


class TransactionHandle(NamedTuple):
    """What a client knows of its transaction."""

    namespace: str
    """The namespace of the coordinator, as tenant/namespace."""
    transaction_id: int


class ProducerEpoch(NamedTuple):
    """One instance of a producer with a transactional id. A later one fences it."""

    producer_id: int = 0
    epoch: int = 0


NO_PRODUCER: Final = ProducerEpoch()


class TransactionInfo(NamedTuple):
    transaction_id: int = 0
    coordinator: str = ""
    """The full name of the internal topic that stores the transaction."""
    role: str = ""
    """The only role that may extend or end a transaction without a transactional id."""
    timeout_ms: int = 0
    begun_ms: int = 0
    """It increases with each transaction of a transactional id."""
    transactional_id: str = ""
    producer: ProducerEpoch = NO_PRODUCER


class Use(NamedTuple):
    """Why a client of Pulsar added a participant. It is stored only to be shown to operators."""

    topic: str
    """The name as the client wrote it."""
    subscription: str = ""
    """The subscription for which the transaction acknowledges, or "" if it publishes."""


class Action(StrEnum):
    # from a client to the coordinator
    BEGIN = "begin"
    ADD = "add"
    COMMIT = "commit"
    ABORT = "abort"
    DESCRIBE = "describe"
    # from a participant to the coordinator
    RESOLVE = "resolve"
    # from the coordinator to a participant
    JOIN = "join"
    APPLY = "apply"
    DISCARD = "discard"


class Step(NamedTuple):
    """A request to the owner of a topic. Each except BEGIN can be repeated without harm."""

    action: Action
    transaction: TransactionInfo
    participants: Sequence[str] = ()
    uses: Sequence[Use] = ()


class StepResult(NamedTuple):
    transaction_id: int = 0
    status: Status = Status.OPEN
    begun_ms: int = 0
    """This and the rest are set for DESCRIBE."""
    timeout_ms: int = 0
    uses: Sequence[Use] = ()


Route = Callable[[Step, Sequence[str]], Awaitable[Mapping[str, StepResult | MagnetarError]]]
"""Applies a step at the owners of these topics, and returns each one's result in bounded time."""


class TransactionalIdDescription(NamedTuple):
    transactional_id: str
    producer: ProducerEpoch
    timeout_ms: int
    status: Status
    """The state of its unfinished transaction, or else how its last one ended, or else OPEN."""
    begun_ms: int = 0
    """When the unfinished transaction began, or 0 if there is none."""
    participants: Sequence[str] = ()


class UnknownProducer(TransactionError):
    """The transactional id has expired, or has another producer id."""


class StillEnding(MagnetarError):
    """The producer's previous transaction has not ended at all participants yet."""


def shown(transaction_id: int) -> str:
    return f"transaction {transaction_id:016x}"
