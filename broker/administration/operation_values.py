"""What the broker that runs an operation on a partitioned topic asks of each partition's owner."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

from broker.api import InitialPosition, Joining, SubscriptionKind
from magnetar.admin.admin import Admin
from magnetar.admin.transport import Transport
from metadata.operations import OperationKind, Targets
from metadata.subscriptions import SubscriptionSettings


@dataclass(frozen=True, slots=True)
class Proposal:
    """An operation for a partition to check. Without a `kind` it only lists its subscriptions."""

    kind: OperationKind | None = None
    subscription: str = ""
    """With the member, if one member of a broadcast group is meant."""
    amount: int | None = None
    """The messages to skip, the age in ms to expire, or the consumers that may be connected when
    the subscription is deleted. None: no limit."""
    initial: InitialPosition = InitialPosition.LATEST
    time_ms: int = 0
    """Where to seek or start; above 0 it takes the place of `initial`."""
    type: SubscriptionKind = SubscriptionKind.EXCLUSIVE
    settings: SubscriptionSettings | None = None
    """What a consumer asks for; None if there is no consumer."""
    joining: Joining = Joining.NEW


@dataclass(frozen=True, slots=True)
class PartitionSubscription:
    """A durable subscription in one partition."""

    name: str
    type: SubscriptionKind
    created_ms: int
    in_use: bool
    replicated: bool
    settings: SubscriptionSettings
    """After the consumer of the proposal, if any, has joined."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """A partition's answer to a proposal that it accepts."""

    targets: Targets = field(default_factory=dict)
    subscriptions: tuple[PartitionSubscription, ...] = ()
    terminated: bool = False
    skipped_messages: int = 0
    """The stored messages that a new subscription does not get."""


class PartitionOperations(Protocol):
    """The two steps of an operation at the owner of one partition."""

    async def prepare(self, topic: str, proposal: Proposal) -> Prepared:
        """Raise if the operation must be refused. Changes nothing that a client can see."""

    async def apply(self, topic: str, key: str, operation_id: str) -> int:
        """Apply the recorded operation, and return the number of discarded messages. Repeating this
        affects no later messages."""


class PeerAdministration(Admin):
    """Another broker's administration, with the calls that only brokers make."""

    def __init__(self, transport: Transport, operations: PartitionOperations) -> None:
        super().__init__(transport)
        self.operations = operations
