"""The delivery of several whole entries, which a handler encodes once for all subscriptions."""

from collections.abc import Callable, Hashable, Sequence

from broker.api.requests import Delivery
from broker.topic.log.run import Stretch
from broker.topic.log.stored_entry import StoredEntry

Entries = list[StoredEntry]


class RunDelivery:
    """The first delivery of the entries at some places of a run. All of them are plain."""

    __slots__ = ("epoch", "messages", "places", "stretch")

    def __init__(self, stretch: Stretch, places: Sequence[int], messages: int, epoch: int) -> None:
        self.stretch = stretch
        """All entries that were sent together, including those for other consumers."""
        self.places = places
        self.messages = messages
        self.epoch = epoch

    def encoded[T](
        self, form: Hashable, encode: Callable[[Entries], tuple[list[T], int]]
    ) -> list[T]:
        """Return the encoding of each entry. `form` must name all that `encode` depends on.

        `encode` returns an item for each entry, and the memory that they use. The caller must not
        change the result.
        """
        run, start, end = self.stretch
        items = run.derived(form, start, end, encode)
        if len(self.places) == end - start:
            return items[start:end]
        return [*map(items.__getitem__, self.places)]

    def singly(self) -> list[Delivery]:
        """Return a delivery for each entry."""
        entries = map(self.stretch[0].entries.__getitem__, self.places)
        epoch = self.epoch
        return [Delivery(one.ledger_id, one.entry_id, one.body, b"", 0, epoch) for one in entries]


OnRuns = Callable[[list[Delivery | RunDelivery]], None]
