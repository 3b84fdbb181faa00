"""The brokers, bookies and events of the cluster."""

import asyncio

from magnetar.admin.codec import page_message, read
from magnetar.admin.event_values import EventList
from magnetar.admin.pages import PageRequest
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import BookieInfo, BrokerInfo, BrokerLoad
from magnetar.errors import OperationTimeout
from magnetar.wire import admin_pb2 as pb


class Brokers:
    """Inspects and drains brokers, as `client.admin.brokers`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(self) -> tuple[BrokerInfo, ...]:
        """List the live brokers.

        Returns:
            The brokers, sorted by id.
        """
        request = pb.ListBrokersRequest()
        reply = await invoke(self._transport, "ListBrokers", request, pb.ListBrokersReply)
        return tuple(read(BrokerInfo, one) for one in reply.brokers)

    async def load(self, broker_id: str) -> BrokerLoad:
        """Return the load of a broker.

        Args:
            broker_id: The broker's id, as returned by `list`.

        Returns:
            The broker's load, its number of topics, and its busiest movable topics.

        Raises:
            ResourceNotFound: No live broker has the id.
        """
        request = pb.BrokerRequest(broker_id=broker_id)
        reply = await invoke(self._transport, "GetBrokerLoad", request, pb.BrokerLoadReply)
        return read(BrokerLoad, reply.load)

    async def drain(self, broker_id: str, *, timeout_seconds: float = 300) -> None:
        """Move all topics of a broker to other brokers, and wait until it has none.

        The broker gets no new topics until it is resumed or restarted.

        Args:
            broker_id: The broker's id, as returned by `list`.
            timeout_seconds: How long to wait for the topics to move.

        Raises:
            ResourceNotFound: No live broker has the id.
            ResourceInUse: No other broker can take the topics.
            OperationTimeout: Topics remain after `timeout_seconds`. Draining continues.
        """
        request = pb.DrainBrokerRequest(broker_id=broker_id)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_seconds
        while left := (await invoke(self._transport, "DrainBroker", request, pb.CountReply)).count:
            if loop.time() >= deadline_s:
                raise OperationTimeout(
                    f"broker {broker_id} still has {left:,} topics after {timeout_seconds:g} s and"
                    " is still draining; see the broker's log for the reason"
                )

    async def resume(self, broker_id: str) -> None:
        """Stop draining a broker, so that it accepts topics again.

        Args:
            broker_id: The broker's id, as returned by `list`.

        Raises:
            ResourceNotFound: No live broker has the id.
        """
        request = pb.DrainBrokerRequest(broker_id=broker_id, resume=True)
        await invoke(self._transport, "DrainBroker", request, pb.CountReply)


class Bookies:
    """Inspects bookies, as `client.admin.bookies`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(self, *, with_usage: bool = False) -> tuple[BookieInfo, ...]:
        """List the bookies of the cluster, including those that are down.

        Args:
            with_usage: Whether to add each bookie's ledgers and space. In a large cluster, the
                ledgers are counted in the background, and a later call returns their number.

        Returns:
            The bookies, sorted by id.
        """
        request = pb.ListBookiesRequest(with_usage=with_usage)
        reply = await invoke(self._transport, "ListBookies", request, pb.ListBookiesReply)
        return tuple(read(BookieInfo, one) for one in reply.bookies)


class Events:
    """Reads the cluster's history, as `client.admin.events`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(self, *, page: PageRequest | None = None) -> EventList:
        """List servers that came and went, takeovers, repairs and failovers.

        An event appears about a second after it was noticed.

        Args:
            page: The events to return. It searches the kind, the text and the examples, and sorts
                by `time`, `kind` or `subject`. By default, the newest come first.

        Returns:
            One page of the history.

        Raises:
            Unauthorized: The caller is no superuser.
        """
        request = pb.ListEventsRequest(page=page_message(page or PageRequest()))
        return read(EventList, await invoke(self._transport, "ListEvents", request, pb.EventsReply))
