"""Long lists: the answer stays a plain list, and the header `Link` says where it goes on."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple
from urllib.parse import urlencode

from broker.http.rest.models import Page


class Listed(NamedTuple):
    """One part of a list. `link` is empty for the last one."""

    items: Collection[str]
    link: str


def next_part(query: Page, page: str) -> str:
    """The header's value, relative to the request: the same `query` for the next `page`. Empty
    without one."""
    if not page:
        return ""
    wanted = query.model_copy(update={"page": page}).model_dump(by_alias=True)
    return f'<?{urlencode(wanted)}>; rel="next"'


def page_of(names: Iterable[str], query: Page) -> Listed:
    """The part that `query` asks for: the next names after `query.page`, sorted."""
    rest = sorted(name for name in names if name > query.page)
    part = rest[: query.page_size]
    return Listed(part, next_part(query, part[-1] if len(rest) > len(part) else ""))
