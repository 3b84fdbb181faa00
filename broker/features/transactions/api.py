"""What the coordinator of a transaction, its participants and its client say to each other.

A *participant* is a partition or plain topic in which a transaction publishes, acknowledges or
commits offsets.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from broker.api.transactions import ProducerEpoch, Status, TransactionInfo
from magnetar.errors import MagnetarError, TransactionError

PULSAR_NAMESPACE: Final = "pulsar/system"
"""The namespace of the coordinators for Pulsar's clients, which name none."""
PULSAR_ASSIGNMENT: Final = f"persistent://{PULSAR_NAMESPACE}/transaction_coordinator_assign"
"""Pulsar's clients look up its partitions to find the coordinators. The topic does not exist."""
PULSAR_COORDINATORS: Final = 16
"""The number of partitions of `PULSAR_ASSIGNMENT`.

They are interchangeable. There are several because Go's client sends one request at a time to each.
"""


class TransactionHandle(NamedTuple):
    """What a client knows of its transaction."""

    namespace: str
    """The namespace of the coordinator, as tenant/namespace."""
    transaction_id: int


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
    # from an operator to the coordinator
    FORCE_ABORT = "force_abort"
    # from a participant to the coordinator
    RESOLVE = "resolve"
    # from the coordinator to a participant
    JOIN = "join"
    APPLY = "apply"
    DISCARD = "discard"


class TransactionStep(NamedTuple):
    """A request to the owner of a topic. Each except BEGIN can be repeated without harm."""

    action: Action
    transaction: TransactionInfo
    participants: Sequence[str] = ()
    """For FORCE_ABORT, the only tenant that the transaction may use. If empty, it may use any."""
    uses: Sequence[Use] = ()


class StepResult(NamedTuple):
    transaction_id: int = 0
    status: Status = Status.OPEN
    """For FORCE_ABORT, the status before the step."""
    begun_ms: int = 0
    """This and the next two are set for DESCRIBE."""
    timeout_ms: int = 0
    uses: Sequence[Use] = ()
    added: bool = False
    """For BEGIN, whether the transaction is open in the step's participants."""


Route = Callable[
    [TransactionStep, Sequence[str]], Awaitable[Mapping[str, StepResult | MagnetarError]]
]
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
