"""Claims on the ids of messages, for any thread."""

from __future__ import annotations

from collections.abc import Iterator

from magnetar.errors import MagnetarError
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId
from magnetar.sending.ticket import Ticket as AsyncTicket
from magnetar.sending.ticket import Tickets as AsyncTickets
from magnetar.sync.loop_thread import Blocking


class Ticket(Blocking):
    """The claim on one message's id, at no cost until it is asked."""

    __slots__ = ("_ticket",)

    def __init__(self, ticket: AsyncTicket) -> None:
        super().__init__()
        self._ticket = ticket

    def done(self) -> bool:
        """Whether `result` would not wait."""
        return self._ticket.done()

    @property
    def error(self) -> MagnetarError | None:
        """What went wrong, if it is done and something did. `flush` still raises it."""
        return self._ticket.error

    def result(self) -> MessageId | ScheduledId:
        """Wait until the message is durable; its id, any number of times, or what went wrong. It
        is a ScheduledId for a message that is to be delivered later."""

        async def work() -> MessageId | ScheduledId:
            return await self._ticket

        return self._run(work())


class Tickets(Blocking):
    """The claims on the ids of many messages, in their order; ask for all, or each by itself."""

    __slots__ = ("_tickets",)

    def __init__(self, tickets: AsyncTickets) -> None:
        super().__init__()
        self._tickets = tickets

    def done(self) -> bool:
        """Whether `result` would not wait."""
        return self._tickets.done()

    @property
    def error(self) -> MagnetarError | None:
        """The first error so far. `flush` still raises it."""
        return self._tickets.error

    def result(self) -> list[MessageId | ScheduledId]:
        """Wait until all are durable; raises the first error among them."""

        async def work() -> list[MessageId | ScheduledId]:
            return await self._tickets

        return self._run(work())

    def __len__(self) -> int:
        return len(self._tickets)

    def __iter__(self) -> Iterator[Ticket]:
        for one in self._tickets:
            ticket = Ticket(one)
            ticket._process = self._process
            yield ticket
