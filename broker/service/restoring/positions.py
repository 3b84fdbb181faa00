"""Maps the entries of a log in a backup to those of its copy, whose ledgers have new ids."""

from bisect import bisect_right

from magnetar.ids import LedgerId


class Positions:
    """Keeps the order of positions. Each new ledger holds a range of an old ledger's entries."""

    def __init__(self) -> None:
        self._starts: list[tuple[int, int]] = []
        self._copies: list[tuple[LedgerId, int]] = []

    def add(self, ledger_id: int, entries: range, new_ledger_id: LedgerId) -> None:
        """Note the next range of the log. It must not be empty."""
        self._starts.append((ledger_id, entries.start))
        self._copies.append((new_ledger_id, len(entries)))

    def of(self, ledger_id: int, entry_id: int) -> tuple[int, int]:
        """Return the new position of an entry, or else of the last copied entry before it.

        A position before the whole log stays as it is, because all new ids are higher.
        """
        at = bisect_right(self._starts, (ledger_id, entry_id)) - 1
        if at < 0:
            return ledger_id, entry_id
        old_ledger_id, first = self._starts[at]
        new_ledger_id, count = self._copies[at]
        last = count - 1
        return new_ledger_id, min(entry_id - first, last) if ledger_id == old_ledger_id else last
