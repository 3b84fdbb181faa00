"""The queues that a commit or a close has to wait for (Q9)."""

from broker.features.queues.exchanges.receiver import Receiver


class PendingOutcomes:
    """The receivers that may have outcomes which are not durable yet."""

    __slots__ = ("_receivers",)

    def __init__(self) -> None:
        self._receivers: dict[Receiver, None] = {}

    def add(self, receiver: Receiver) -> None:
        """Remember a receiver, and forget those whose outcomes are all durable."""
        if receiver not in self._receivers:
            self._receivers = {one: None for one in self._receivers if one.is_settling}
            self._receivers[receiver] = None

    def add_all(self, other: PendingOutcomes) -> None:
        for receiver in other._receivers:
            self.add(receiver)

    async def stored(self) -> None:
        """Wait until the outcomes so far are durable."""
        receivers, self._receivers = self._receivers, {}
        for receiver in receivers:
            await receiver.settled()
