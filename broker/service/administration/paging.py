"""Searches, sorts and pages a list whose rows are spread over the brokers.

Each broker sends only its rows up to the end of the page, and the broker of the caller merges them.
A list whose rows are joined from several brokers uses `Columns.page_of` instead.
"""

import heapq
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from broker.service.administration.routing import Silent
from magnetar.abridge import quoted
from magnetar.admin.pages import PageInfo, PageRequest
from magnetar.errors import InvalidArgument

STILL_LISTING: Final = "it is still reading the list of topics"

type Key[Row] = Callable[[Row], Any]


class Rows[Row](NamedTuple):
    """Sorted rows, and the size of the list that they were taken from."""

    rows: tuple[Row, ...]
    page: PageInfo


class Columns[Row]:
    """How one kind of row is searched and sorted.

    `text` returns all that a search looks at. `keys` has each column's sort key. The first is the
    default order and breaks ties, so it must be unique.
    """

    def __init__(self, text: Callable[[Row], str], keys: Mapping[str, Key[Row]]) -> None:
        self._text = text
        self.keys = keys

    def check(self, page: PageRequest) -> None:
        """Raise InvalidArgument if the request names an unknown column."""
        if page.sort and page.sort.removeprefix("-") not in self.keys:
            raise InvalidArgument(
                f"cannot sort by {quoted(page.sort)}; use one of {', '.join(self.keys)}, with a"
                " leading - for descending order"
            )

    def part(
        self, rows: Collection[Row], page: PageRequest, unanswered: Mapping[str, str] | None = None
    ) -> Rows[Row]:
        """Return one broker's matching rows, from the first one to the end of the page."""
        if wanted := page.search.casefold():
            matching: Collection[Row] = [x for x in rows if wanted in self._text(x).casefold()]
        else:
            matching = rows
        return Rows(
            tuple(self._first(matching, page)),
            PageInfo(len(rows), len(matching), unanswered or {}),
        )

    def merge(
        self, parts: Sequence[Rows[Row]], page: PageRequest, silent: Silent | None = None
    ) -> Rows[Row]:
        """Return the page from the `part` of each broker.

        While a topic moves, two brokers may report its rows. Each is then shown once.
        """
        identity = next(iter(self.keys.values()))
        unique = {identity(row): row for part in parts for row in part.rows}
        repeated = sum(len(part.rows) for part in parts) - len(unique)
        unanswered = {name: why for part in parts for name, why in part.page.unanswered.items()}
        info = PageInfo(
            sum(part.page.total for part in parts) - repeated,
            sum(part.page.matching for part in parts) - repeated,
            unanswered | (reasons_of(silent) if silent else {}),
        )
        return Rows(tuple(self._first(unique.values(), page)[page.offset :]), info)

    def page_of(self, rows: Collection[Row], page: PageRequest) -> Rows[Row]:
        """Return the page of a list that is whole at this broker."""
        return self.merge([self.part(rows, page)], page)

    def _first(self, rows: Iterable[Row], page: PageRequest) -> list[Row]:
        self.check(page)
        identity = next(iter(self.keys.values()))
        key = self.keys.get(page.sort.removeprefix("-"), identity)
        first = heapq.nlargest if page.sort.startswith("-") else heapq.nsmallest
        return first(page.offset + page.limit, sorted(rows, key=identity), key=key)  # is stable


def reasons_of(silent: Silent) -> dict[str, str]:
    """Return why each broker sent no result."""
    return dict.fromkeys(silent, "it did not respond")
