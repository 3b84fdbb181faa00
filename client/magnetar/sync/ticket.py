"""The pending results of a blocking producer's messages."""

from collections.abc import Iterator

from magnetar.errors import MagnetarError
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId
from magnetar.sending.ticket import Ticket as AsyncTicket
from magnetar.sending.ticket import Tickets as AsyncTickets
from magnetar.sync.loop_thread import Blocking


class Ticket(Blocking):
    """The pending result of sending one message. A `Tickets` object holds one per message."""

    __slots__ = ("_ticket",)

    def __init__(self, ticket: AsyncTicket) -> None:
        super().__init__()
        self._ticket = ticket

    def done(self) -> bool:
        """Return whether the message is durable or has failed, so that `result` does not wait."""
        return self._ticket.done()

    @property
    def error(self) -> MagnetarError | None:
        """The error if the message failed, or None.

        Reading this property does not stop `Producer.flush` from raising the error.
        """
        return self._ticket.error

    def result(self) -> MessageId | ScheduledId:
        """Wait until the message is durable. This can be called any number of times.

        Returns:
            The `MessageId`, or a `ScheduledId` for a delayed message.

        Raises:
            MagnetarError: The message failed with this error.
        """

        async def work() -> MessageId | ScheduledId:
            return await self._ticket

        return self._run(work())


class Tickets(Blocking):
    """The pending results of `Producer.send_many` or `Producer.send_batch`.

    Iterating over the object yields a `Ticket` for each message, in order.
    """

    __slots__ = ("_tickets",)

    def __init__(self, tickets: AsyncTickets) -> None:
        super().__init__()
        self._tickets = tickets

    def done(self) -> bool:
        """Return whether every message is durable or has failed, so that `result` does not wait."""
        return self._tickets.done()

    @property
    def error(self) -> MagnetarError | None:
        """The first error so far, or None.

        Reading this property does not stop `Producer.flush` from raising the error.
        """
        return self._tickets.error

    def result(self) -> list[MessageId | ScheduledId]:
        """Wait until all messages are durable.

        Returns:
            The ids of the messages, in order.

        Raises:
            MagnetarError: The error of the first message that failed.
        """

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
