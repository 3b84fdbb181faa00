"""Checks of replication. All sites publish to the same topics, and each must get every message."""

from collections.abc import Iterable, Iterator
from typing import Final

from magnetar.admin.admin import Admin
from tests.chaos.workload.history import Event, Kind
from tests.chaos.workload.topics import TOPICS

REPLICATED: Final = [name for name, topic in TOPICS.items() if not topic.refuses]
"""The topic with a quota stays local: a peer's backlog would fill the quota at once."""

_MEANING_ELSEWHERE: Final = {
    Kind.SENT: Kind.SENT,
    Kind.CONFIRMED: Kind.CONFIRMED,
    Kind.STORED: Kind.CONFIRMED,
}


def owed(events_of_peer: Iterable[Event]) -> Iterator[Event]:
    """Yield a peer's events as they apply to this site, where its stored messages are expected.

    Message ids are removed, because they differ between sites.
    """
    for event in events_of_peer:
        if event.topic in REPLICATED and event.kind in _MEANING_ELSEWHERE:
            yield event._replace(kind=_MEANING_ELSEWHERE[event.kind], place=())


async def is_replicated(admin: Admin, topics: Iterable[str] = REPLICATED) -> bool:
    """Return whether the peers have all messages and acknowledgements of this site."""
    for topic in topics:
        links = (await admin.topics.stats(topic)).replication
        if not links or any(
            not one.connected or one.backlog_messages or one.pending_acknowledgements
            for one in links
        ):
            return False
    return True
