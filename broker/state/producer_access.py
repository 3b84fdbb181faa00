"""Who may publish to a topic: any number of shared producers, or one exclusive one.

Each exclusive producer gets a higher topic epoch. It may reconnect with that epoch unless another
producer was admitted meanwhile; then it is fenced. The caller makes `record` durable before it
answers; this module does no I/O.

`DECISIONS` maps the state and the request to an answer, and `NEXT_STATE` the answer to the
next state.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import Enum

from broker.api import AccessMode
from broker.state.state_records import TopicEpoch
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    MagnetarError,
    ProducerBusy,
    ProducerFenced,
)


class AccessState(Enum):
    """The topic's state with regard to producers."""

    FREE = "free"
    """Nobody is connected, and nobody may come back as the exclusive one."""
    SHARED = "shared"
    """Shared producers are connected."""
    HELD = "held"
    """An exclusive producer is connected, or about to be told that it is."""
    EXPECTED = "expected"
    """The owner changed under an exclusive producer; it gets time to come back."""
    LEFT = "left"
    """An exclusive producer lost its link: it may come back, and others may come."""


class RequestKind(Enum):
    """The kind of a producer's request."""

    SHARED = "shared"
    EXCLUSIVE = "exclusive"
    WAITING = "waiting"
    FENCING = "fencing"
    RECONNECTING = "reconnecting"
    """The exclusive producer of the latest epoch reconnects."""


class Decision(Enum):
    """The outcome of a producer's request."""

    ADMITTED = "admitted"
    """Shared access."""
    GRANTED = "granted"
    """Exclusive access with a new epoch; all other connected or waiting producers are fenced."""
    REGAINED = "regained"
    """Exclusive access with the producer's previous epoch."""
    QUEUED = "queued"
    BUSY = "busy"
    FENCED = "fenced"


DECISIONS: dict[AccessState, dict[RequestKind, Decision]] = {
    AccessState.FREE: {
        RequestKind.SHARED: Decision.ADMITTED,
        RequestKind.EXCLUSIVE: Decision.GRANTED,
        RequestKind.WAITING: Decision.GRANTED,
        RequestKind.FENCING: Decision.GRANTED,
        RequestKind.RECONNECTING: Decision.FENCED,
    },
    AccessState.SHARED: {
        RequestKind.SHARED: Decision.ADMITTED,
        RequestKind.EXCLUSIVE: Decision.BUSY,
        RequestKind.WAITING: Decision.QUEUED,
        RequestKind.FENCING: Decision.GRANTED,
        RequestKind.RECONNECTING: Decision.FENCED,
    },
    AccessState.HELD: {
        RequestKind.SHARED: Decision.BUSY,
        RequestKind.EXCLUSIVE: Decision.BUSY,
        RequestKind.WAITING: Decision.QUEUED,
        RequestKind.FENCING: Decision.GRANTED,
        RequestKind.RECONNECTING: Decision.REGAINED,
    },
    AccessState.EXPECTED: {
        RequestKind.SHARED: Decision.BUSY,
        RequestKind.EXCLUSIVE: Decision.BUSY,
        RequestKind.WAITING: Decision.QUEUED,
        RequestKind.FENCING: Decision.GRANTED,
        RequestKind.RECONNECTING: Decision.REGAINED,
    },
    AccessState.LEFT: {
        RequestKind.SHARED: Decision.ADMITTED,
        RequestKind.EXCLUSIVE: Decision.GRANTED,
        RequestKind.WAITING: Decision.GRANTED,
        RequestKind.FENCING: Decision.GRANTED,
        RequestKind.RECONNECTING: Decision.REGAINED,
    },
}
NEXT_STATE = {
    Decision.ADMITTED: AccessState.SHARED,
    Decision.GRANTED: AccessState.HELD,
    Decision.REGAINED: AccessState.HELD,
}
"""Any other answer changes nothing."""

_REQUEST_KINDS = {
    AccessMode.SHARED: RequestKind.SHARED,
    AccessMode.EXCLUSIVE: RequestKind.EXCLUSIVE,
    AccessMode.WAIT_FOR_EXCLUSIVE: RequestKind.WAITING,
    AccessMode.EXCLUSIVE_WITH_FENCING: RequestKind.FENCING,
}


@dataclass(eq=False, slots=True)
class ProducerGrant:
    """One producer's request for access, which lives until the producer leaves."""

    name: str
    mode: AccessMode
    topic_epoch: int = 0
    """The epoch that the producer presents, and later the one granted; 0 if shared."""
    fenced: MagnetarError | None = None
    """Why the producer lost its access, or None."""


@dataclass(frozen=True, slots=True)
class AccessResult:
    """The answer, and the producers that it fences."""

    decision: Decision
    fenced: tuple[ProducerGrant, ...] = ()


class ProducerAccess:
    """One topic's state, its latest epoch, and the producers waiting for exclusive access."""

    def __init__(self, waiting_limit: int) -> None:
        self._waiting_limit = waiting_limit
        self.state = AccessState.FREE
        self.epoch = 0
        self.claimant = ""
        """The producer that may reconnect with the latest epoch; empty if there is none."""
        self._shared: set[ProducerGrant] = set()
        self._holder: ProducerGrant | None = None
        self._waiting: deque[ProducerGrant] = deque()

    @property
    def record(self) -> TopicEpoch:
        """The state that must be durable before a producer is answered."""
        return TopicEpoch(
            self.epoch, self.claimant, self.state in (AccessState.HELD, AccessState.EXPECTED)
        )

    def restore(self, record: TopicEpoch) -> None:
        """Apply the next record of the state ledger."""
        self.epoch, self.claimant = record.epoch, record.claimant
        if not record.claimant:
            self.state = AccessState.FREE
        else:
            self.state = AccessState.EXPECTED if record.connected else AccessState.LEFT

    @property
    def holder(self) -> ProducerGrant | None:
        """The exclusive producer."""
        return self._holder

    @property
    def waiting(self) -> int:
        """Number of producers waiting for exclusive access."""
        return len(self._waiting)

    def enter(self, grant: ProducerGrant, *, returning: bool = False) -> AccessResult:
        """Decide on a request. A shared producer that is `returning` to a place kept for it passes
        those that wait. Raises ProducerBusy, ProducerFenced or InvalidArgument."""
        kind = self._classify(grant)
        decision = DECISIONS[self.state][kind]
        if kind is RequestKind.SHARED and self._waiting and not returning:
            decision = Decision.BUSY  # otherwise the waiting producers could starve
        match decision:
            case Decision.ADMITTED:
                self._shared.add(grant)
                self.claimant = ""
            case Decision.GRANTED:
                return AccessResult(decision, self._grant(grant))
            case Decision.REGAINED:
                return AccessResult(decision, self._regain(grant))
            case Decision.QUEUED:
                if len(self._waiting) >= self._waiting_limit:
                    raise ProducerBusy(
                        f"limit of producers waiting for the topic reached"
                        f" ({self._waiting_limit:,}; setting waiting_producers_per_topic)"
                    )
                self._waiting.append(grant)
            case Decision.BUSY:
                raise ProducerBusy(self._busy_reason())
            case Decision.FENCED:
                raise _outdated(grant, self.epoch)
        self.state = NEXT_STATE.get(decision, self.state)
        return AccessResult(decision)

    def leave(self, grant: ProducerGrant, *, permanently: bool) -> ProducerGrant | None:
        """Remove a producer that closed (`permanently`) or lost its connection. Returns the waiting
        producer that gets the topic, if any. Harmless if repeated, or after fencing."""
        if grant in self._shared:
            self._shared.discard(grant)
            if not self._shared:
                self.state = AccessState.FREE
        elif grant is self._holder:
            self._holder = None
            if permanently:
                self.claimant = ""
            self.state = AccessState.FREE if permanently else AccessState.LEFT
        elif grant in self._waiting:
            self._waiting.remove(grant)
        return self._promote()

    def end_grace_period(self) -> ProducerGrant | None:
        """End the exclusive producer's grace period for reconnecting; returns as `leave` does."""
        if self.state is AccessState.EXPECTED:
            self.state = AccessState.LEFT
        return self._promote()

    def _classify(self, grant: ProducerGrant) -> RequestKind:
        """Classify a request. Raises ProducerFenced if its epoch is no longer valid."""
        if not grant.topic_epoch:
            return _REQUEST_KINDS[grant.mode]
        if grant.mode is AccessMode.SHARED:
            raise InvalidArgument("a shared producer has no topic epoch")
        if grant.topic_epoch != self.epoch or grant.name != self.claimant:
            raise _outdated(grant, self.epoch)
        return RequestKind.RECONNECTING

    def _grant(self, grant: ProducerGrant) -> tuple[ProducerGrant, ...]:
        out = [*self._shared, *self._waiting]
        if self._holder is not None:
            out.append(self._holder)
        error = ProducerFenced(f"producer {grant.name!r} took the topic for itself, with fencing")
        for one in out:
            one.fenced = error
        self._shared.clear()
        self._waiting.clear()
        self._set_holder(grant)
        return tuple(out)

    def _regain(self, grant: ProducerGrant) -> tuple[ProducerGrant, ...]:
        """Readmit the exclusive producer, and end its older stream if that is still open."""
        before, self._holder = self._holder, grant
        self.state = NEXT_STATE[Decision.REGAINED]
        if before is None:
            return ()
        before.fenced = ConnectionFailed(
            f"another stream of producer {grant.name!r} came later; open it again"
        )
        return (before,)

    def _set_holder(self, grant: ProducerGrant) -> None:
        self.epoch += 1
        grant.topic_epoch = self.epoch
        self.claimant = grant.name
        self._holder = grant
        self.state = NEXT_STATE[Decision.GRANTED]

    def _promote(self) -> ProducerGrant | None:
        if not self._waiting or DECISIONS[self.state][RequestKind.WAITING] is not Decision.GRANTED:
            return None
        first = self._waiting.popleft()
        self._set_holder(first)
        return first

    def _busy_reason(self) -> str:
        match self.state:
            case AccessState.HELD:
                return f"the topic has an exclusive producer, {self.claimant!r}"
            case AccessState.EXPECTED:
                return (
                    f"the topic's exclusive producer, {self.claimant!r}, has a moment to come back"
                    " after a change of owner; try again"
                )
            case _ if self._waiting:
                return f"producer {self._waiting[0].name!r} waits to be the topic's only one"
            case _:
                return f"the topic has {len(self._shared)} other producers"


def _outdated(grant: ProducerGrant, epoch: int) -> ProducerFenced:
    return ProducerFenced(
        f"producer {grant.name!r} had the topic under epoch {grant.topic_epoch}; others"
        f" published since, or could have (the epoch is {epoch} now)"
    )
