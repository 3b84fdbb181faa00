"""Lists the cluster's history of events."""

from dataclasses import replace
from typing import Final

from broker.service.administration.operation import reads
from broker.service.administration.paging import Columns
from magnetar.admin.event_values import ClusterEvent, EventList
from magnetar.admin.pages import PageRequest
from magnetar.errors import NotFound
from metadata import paths
from metadata.events import decode_history, describe, identity_of
from metadata.store import MetadataStore

NEWEST_FIRST: Final = "-time"
COLUMNS: Final = Columns[ClusterEvent](
    lambda event: " ".join((event.kind, event.text, *event.examples)),
    {
        # A server that restarts can leave and join in the same millisecond.
        "time": lambda event: (event.time_ms, not event.kind.endswith("_left"), identity_of(event)),
        "kind": lambda event: event.kind,
        "subject": lambda event: event.subject,
    },
)


async def stored_events(store: MetadataStore) -> list[ClusterEvent]:
    try:
        return decode_history((await store.get(paths.EVENTS)).value).events
    except NotFound:
        return []


class EventListing:
    """Events name the topics of all tenants, so only superusers may list them."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    @reads("cluster.state")
    async def list(self, page: PageRequest) -> EventList:
        events = [replace(one, text=describe(one)) for one in await stored_events(self._store)]
        return EventList(*COLUMNS.page_of(events, replace(page, sort=page.sort or NEWEST_FIRST)))
