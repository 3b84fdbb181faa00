"""The acknowledgements that nobody awaits, and that are not applied yet (M26)."""

from collections.abc import Sequence
from typing import Final

from broker.api.requests import EntryIds, MessagePosition
from broker.topic.on_done import OnDone
from magnetar.errors import MagnetarError

MAX_COLLECTED: Final = 1_000
"""The most entries, or cumulative acknowledgements, that a subscription collects."""


class Collected:
    """Acknowledgements of whole entries of one ledger, merged into one."""

    __slots__ = ("_callbacks", "_size", "cumulative", "individual")

    def __init__(self, ledger_id: int) -> None:
        self.individual = EntryIds(ledger_id, [])
        self.cumulative: MessagePosition | None = None
        self._callbacks: list[OnDone] = []
        self._size = 0

    def has_room(self, ledger_id: int, entries: int) -> bool:
        return ledger_id == self.individual.ledger_id and self._size + entries <= MAX_COLLECTED

    def add(self, entry_ids: Sequence[int], on_done: OnDone, *, is_cumulative: bool) -> None:
        if not is_cumulative:
            self.individual.entry_ids += entry_ids
        elif self.cumulative is None or self.cumulative.entry_id < entry_ids[-1]:
            self.cumulative = MessagePosition(self.individual.ledger_id, entry_ids[-1])
        self._size += len(entry_ids)
        self._callbacks.append(on_done)

    def complete(self, error: MagnetarError | None) -> None:
        for on_done in self._callbacks:
            on_done(error)
