"""Selects one page of a list that spans all brokers, and describes the page that was returned."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from magnetar.errors import InvalidArgument

DEFAULT_LIMIT: Final = 100
MAX_LIMIT: Final = 1_000
MAX_OFFSET: Final = 20_000
"""Each broker sends its rows up to the end of the page, so a deep page costs more."""
MAX_SEARCH_CHARACTERS: Final = 1_000


@dataclass(frozen=True, slots=True)
class PageRequest:
    """Which rows of a list to return. Raises InvalidArgument if a value is out of range.

    Attributes:
        search: Only rows that contain this text, in any case.
        sort: The column to sort by. A leading `-` means descending. Default: the name.
        offset: The number of matching rows to skip, up to 20,000.
        limit: The maximum number of rows, up to 1,000.
    """

    search: str = ""
    sort: str = ""
    offset: int = 0
    limit: int = DEFAULT_LIMIT

    def __post_init__(self) -> None:
        if not 1 <= self.limit <= MAX_LIMIT:
            raise InvalidArgument(f"limit must be from 1 to {MAX_LIMIT:,}, not {self.limit}")
        if not 0 <= self.offset <= MAX_OFFSET:
            raise InvalidArgument(
                f"offset must be from 0 to {MAX_OFFSET:,}, not {self.offset}; search, or reverse"
                " the order"
            )
        if (length := len(self.search) + len(self.sort)) > MAX_SEARCH_CHARACTERS:
            raise InvalidArgument(
                f"search and sort have {length:,} characters; use at most {MAX_SEARCH_CHARACTERS:,}"
            )


@dataclass(frozen=True, slots=True)
class PageInfo:
    """The size of the list that a page belongs to.

    Attributes:
        total: The number of rows that the caller may see.
        matching: How many of them match the search.
        unanswered: For each broker whose rows are missing or incomplete, its id and the reason.
    """

    total: int = 0
    matching: int = 0
    unanswered: Mapping[str, str] = field(default_factory=dict)
