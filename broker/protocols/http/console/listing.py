"""Filters, sorts and pages a list by the query parameters of a request."""

import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from broker.service.administration.paging import Columns, Key
from magnetar.admin.pages import MAX_OFFSET, PageInfo, PageRequest

PAGE_ROWS: Final = 50


class Listing[Row]:
    """One page of a list. Its parameters are `NAME-filter`, `NAME-sort` and `NAME-page`.

    `columns` has the sort key of each column. The filter searches the first column. A `-` before a
    column's name in the sort order means descending.
    """

    def __init__(
        self,
        name: str,
        rows: Iterable[Row],
        query: Mapping[str, str],
        columns: Mapping[str, Key[Row]],
        sort: str = "",
        page_rows: int = PAGE_ROWS,
    ) -> None:
        self.name = name
        self.filter = query.get(f"{name}-filter", "").strip()
        self.sort = query.get(f"{name}-sort", "")
        if self.sort.removeprefix("-") not in columns:
            self.sort = sort or next(iter(columns))
        page = query.get(f"{name}-page", "")[:9]
        self._wanted_page = max(int(page), 1) if page.isascii() and page.isdigit() else 1
        self._page_rows = page_rows
        self.unanswered: Mapping[str, str] = {}
        text_of, wanted = next(iter(columns.values())), self.filter.casefold()
        everything = list(rows)
        found = [one for one in everything if wanted in text_of(one).casefold()]
        self._count(len(everything), len(found))
        found.sort(key=text_of)
        found.sort(key=columns[self.sort.removeprefix("-")], reverse=self.sort.startswith("-"))
        self.rows: Sequence[Row] = found[self.first_row : self.first_row + page_rows]

    @classmethod
    async def fetched(
        cls,
        name: str,
        fetch: Callable[[PageRequest], Awaitable[tuple[Sequence[Row], PageInfo]]],
        query: Mapping[str, str],
        columns: Columns[Row],
        sort: str = "",
    ) -> Listing[Row]:
        """Return a page that the brokers search and sort. A page past the end is the last one."""
        listing = cls(name, (), query, columns.keys, sort)
        offset = min((listing._wanted_page - 1) * PAGE_ROWS, MAX_OFFSET)
        page = PageRequest(listing.filter, listing.sort, offset, PAGE_ROWS)
        listing.rows, info = await fetch(page)
        listing._count(info.total, info.matching, MAX_OFFSET + PAGE_ROWS)
        if listing.first_row != offset:
            listing.rows, _ = await fetch(replace(page, offset=listing.first_row))
        listing.unanswered = info.unanswered
        return listing

    def _count(self, total: int, matching: int, reachable: int = sys.maxsize) -> None:
        self.all_rows, self.matching_rows = total, matching
        self.pages = max(-(-min(matching, reachable) // self._page_rows), 1)
        self.page = min(self._wanted_page, self.pages)
        self.first_row = (self.page - 1) * self._page_rows
        self.is_long = total > self._page_rows // 5 or bool(self.filter)
        """Whether the list needs a filter."""
