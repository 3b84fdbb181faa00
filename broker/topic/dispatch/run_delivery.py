"""The delivery of several whole entries, which a handler encodes once for all subscriptions."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import TypeVar

from broker.api.requests import Delivery
from broker.topic.log.run import Run
from broker.topic.log.stored_entry import StoredEntry

T = TypeVar("T")
Entries = list[StoredEntry]


class RunDelivery:
    """The first delivery of the entries at some places of a run. All of them are plain."""

    __slots__ = ("epoch", "messages", "places", "run")

    def __init__(self, run: Run, places: Sequence[int], messages: int, epoch: int) -> None:
        self.run = run
        self.places = places
        self.messages = messages
        self.epoch = epoch

    def encoded(self, form: Hashable, encode: Callable[[Entries], tuple[list[T], int]]) -> list[T]:
        """Return the encoding of each entry. `form` must name all that `encode` depends on.

        `encode` returns an item for each entry, and the memory that they use. It also gets entries
        of the run that are not plain, whose items are never used.
        """
        places = self.places
        items, first = self.run.derived(form, places[0], encode)
        if type(places) is range:
            return items[places.start - first : places.stop - first]
        return [items[place - first] for place in places]

    def singly(self) -> list[Delivery]:
        """Return a delivery for each entry."""
        entries = map(self.run.entries.__getitem__, self.places)
        epoch = self.epoch
        return [Delivery(one.ledger_id, one.entry_id, one.body, b"", 0, epoch) for one in entries]


OnRuns = Callable[[list[Delivery | RunDelivery]], None]
