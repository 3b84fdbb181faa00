"""The requests and responses between an operation's coordinator and the partitions' owners."""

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
    """An operation for a partition to validate.

    If `kind` is None, the partition only lists its subscriptions.
    """

    kind: OperationKind | None = None
    subscription: str = ""
    """The subscription name, including the member if one broadcast member is meant."""
    amount: int | None = None
    """An argument that depends on `kind`; None means no limit.

    It is the number of messages to skip, the age in ms at which messages expire, or the number of
    consumers that may be connected when the subscription is deleted.
    """
    initial: InitialPosition = InitialPosition.LATEST
    time_ms: int = 0
    """The time to seek to or start at. If it is above 0, `initial` is ignored."""
    type: SubscriptionKind = SubscriptionKind.EXCLUSIVE
    settings: SubscriptionSettings | None = None
    """The settings that a joining consumer requests, or None if there is no consumer."""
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
    """The settings that will apply once the proposal's consumer, if any, has joined."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """A partition's response to a proposal that it accepts."""

    targets: Targets = field(default_factory=dict)
    subscriptions: tuple[PartitionSubscription, ...] = ()
    terminated: bool = False
    skipped_messages: int = 0
    """The number of stored messages that a new subscription will not receive."""


class PartitionOperations(Protocol):
    """The two steps of an operation at the owner of one partition."""

    async def prepare(self, topic: str, proposal: Proposal) -> Prepared:
        """Validate the proposal, and raise if it must be refused. Clients see no change."""

    async def apply(self, topic: str, key: str, operation_id: str) -> int:
        """Apply the recorded operation, and return the number of discarded messages.

        Repeating the call does not affect messages that were published after `prepare`.
        """


class PeerAdministration(Admin):
    """Another broker's administration, with the calls that only brokers make."""

    def __init__(self, transport: Transport, operations: PartitionOperations) -> None:
        super().__init__(transport)
        self.operations = operations
