"""The history of events."""

from typing import Final

from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import Action, ConsolePage, PageCall, Values
from broker.service.administration import operations as ops
from broker.service.administration.cluster.events import COLUMNS, NEWEST_FIRST
from broker.service.administration.paging import Rows
from magnetar.admin.event_values import ClusterEvent
from magnetar.admin.pages import PageRequest


async def _events(call: PageCall) -> Values:
    async def fetch(page: PageRequest) -> Rows[ClusterEvent]:
        found = await call.administration.events.list(page)
        return Rows(found.events, found.page)

    return {"events": await Listing.fetched("events", fetch, call.query, COLUMNS, NEWEST_FIRST)}


PAGES: Final = (ConsolePage("events", ops.EventListing.list, _events),)
ACTIONS: Final[tuple[Action, ...]] = ()
