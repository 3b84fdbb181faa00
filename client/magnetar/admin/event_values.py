"""The events in a cluster's history."""

from dataclasses import dataclass, field

from magnetar.admin.pages import PageInfo


@dataclass(frozen=True, slots=True)
class ClusterEvent:
    """Something that happened in the cluster. One event can cover many topics or ledgers.

    Attributes:
        time_ms: When it was first noticed, in milliseconds since the epoch.
        kind: `"broker_joined"`, `"broker_left"`, `"bookie_joined"`, `"bookie_left"`, `"takeover"`,
            `"repair"`, `"refill"`, `"failover_started"`, `"failover"` or `"resize"`. Releases may
            add others.
        subject: The server that joined, left, took over or repaired; the newly active cluster; or
            the topic that was resized automatically.
        text: A description for people. Its wording may change.
        former: The former owner, the replaced bookies, or the cluster that was active, if known.
        address: The address of a server that joined or left.
        reason: Why it happened, if that is known.
        count: The number of topics and partitions that were taken over, or of repaired ledgers.
        examples: The first three of them, or the namespace of a failover.
        duration_ms: The longest time that one of them took to load or to repair.
        last_ms: When the last of them was done, or 0 if there is only one.
    """

    time_ms: int
    kind: str
    subject: str
    text: str = ""
    former: str = ""
    address: str = ""
    reason: str = ""
    count: int = 1
    examples: tuple[str, ...] = ()
    duration_ms: int = 0
    last_ms: int = 0


@dataclass(frozen=True, slots=True)
class EventList:
    """One page of the history.

    Attributes:
        events: The events.
        page: The size of the whole history.
    """

    events: tuple[ClusterEvent, ...] = ()
    page: PageInfo = field(default_factory=PageInfo)
