"""Records the topics that this broker takes from an owner that has not closed them."""

from typing import Final, NamedTuple

from cachetools import FIFOCache

from broker.cluster.ownership.claims import ABANDONED, RELEASED
from broker.cluster.ownership.ownership import OwnerDecision
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerRegistration
from metadata.event_recorder import EventRecorder
from metadata.events import Kind
from metadata.topics import Owner

MAX_UNFINISHED: Final = 100_000
"""The limit on takeovers whose load has not succeeded. Beyond it, the oldest is not recorded."""


class _Takeover(NamedTuple):
    former: Owner
    reason: str
    began_s: float
    claimed_from_epoch: int


class TakeoverEvents:
    """Remembers the former owner, whom the topic's record no longer names if a load is retried."""

    def __init__(self, recorder: EventRecorder, clock: Clock) -> None:
        self._recorder = recorder
        self._clock = clock
        self._unfinished = FIFOCache[str, _Takeover](MAX_UNFINISHED)

    def claiming(
        self, topic: str, me: BrokerRegistration, owner: Owner | None, decision: OwnerDecision
    ) -> None:
        """Note that this broker is about to replace the owner in the topic's record."""
        earlier = self._unfinished.pop(topic, None)
        if owner is None or owner.incarnation == RELEASED:
            return
        if owner.incarnation != me.incarnation:
            self._unfinished[topic] = _Takeover(
                former=owner,
                reason=_reason(me, owner, decision),
                began_s=self._clock.monotonic_s(),
                claimed_from_epoch=owner.epoch,
            )
        elif earlier is not None:
            self._unfinished[topic] = earlier._replace(claimed_from_epoch=owner.epoch)

    def loaded(self, topic: str, mine: Owner) -> None:
        takeover = self._unfinished.pop(topic, None)
        if takeover is not None and takeover.claimed_from_epoch + 1 == mine.epoch:
            self._recorder.record(
                Kind.TAKEOVER,
                mine.broker_id,
                former=takeover.former.broker_id,
                reason=takeover.reason,
                example=topic,
                duration_s=self._clock.monotonic_s() - takeover.began_s,
                series=takeover.former.incarnation,
            )


def _reason(me: BrokerRegistration, owner: Owner, decision: OwnerDecision) -> str:
    if owner == decision.former:
        return f"the owner {'did not respond' if decision.hold_back else 'refused connections'}"
    if owner.incarnation == ABANDONED:
        return "the owner was draining after a failure"
    if owner.broker_id == me.broker_id:
        return "the broker had restarted, or lost its metadata session"
    return "the owner's metadata session had ended"
