"""Filters, sorts and pages a list by the query parameters of a request."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Generic, TypeVar

PAGE_ROWS: Final = 50

Row = TypeVar("Row")
Key = Callable[[Row], Any]


class Listing(Generic[Row]):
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
        (first, text_of), wanted = next(iter(columns.items())), self.filter.casefold()
        everything = list(rows)
        found = [one for one in everything if wanted in text_of(one).casefold()]
        self.all_rows = len(everything)
        self.matching_rows = len(found)
        self.sort = query.get(f"{name}-sort", "")
        if self.sort.removeprefix("-") not in columns:
            self.sort = sort or first
        self.pages = max(-(-len(found) // page_rows), 1)
        page = query.get(f"{name}-page", "")[:9]
        self.page = min(max(int(page), 1), self.pages) if page.isascii() and page.isdigit() else 1
        self.first_row = (self.page - 1) * page_rows
        found.sort(key=text_of)
        found.sort(key=columns[self.sort.removeprefix("-")], reverse=self.sort.startswith("-"))
        self.rows = found[self.first_row : self.first_row + page_rows]
        self.is_long = len(everything) > page_rows // 5 or bool(self.filter)
        """Whether the list needs a filter."""
