"""Remembers the origin ids of cancelled delayed messages, for peers that are restored (G15)."""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from operator import itemgetter
from typing import Final

from broker.topic.state.origin_map import OriginLedger
from broker.topic.state.replication_records import IdsCancelled

IDS_PER_RECORD: Final = 4_096


class CancelledIds:
    """The ids in the order of their cancellation. The schedule itself soon forgets them."""

    def __init__(self) -> None:
        self._order: deque[tuple[OriginLedger, int]] = deque()
        self._ids: set[tuple[OriginLedger, int]] = set()
        self._unwritten = 0

    def has(self, ledger: OriginLedger, number: int) -> bool:
        return (ledger, number) in self._ids

    def add(self, ledger: OriginLedger, number: int) -> None:
        if (origin_id := (ledger, number)) not in self._ids:
            self._ids.add(origin_id)
            self._order.append(origin_id)
            self._unwritten += 1

    def restore(self, record: IdsCancelled) -> None:
        for number in record.numbers:
            self.add(record.ledger, number)
        self._unwritten = 0

    def keep_newest(self, count: int) -> None:
        while len(self._order) > count:
            self._ids.remove(self._order.popleft())

    def changes(self) -> Iterator[IdsCancelled]:
        """Return the records of the ids that were added since the last call."""
        added = sorted(islice(reversed(self._order), self._unwritten))
        self._unwritten = 0
        return _records(added)

    def snapshot(self) -> Iterator[IdsCancelled]:
        return _records(self._order)


def _records(ids: Iterable[tuple[OriginLedger, int]]) -> Iterator[IdsCancelled]:
    remaining = iter(ids)
    while part := sorted(islice(remaining, IDS_PER_RECORD)):
        for ledger, same in groupby(part, key=itemgetter(0)):
            yield IdsCancelled(ledger, tuple(number for _, number in same))
