"""Applies the query parameters of lists: `name`, `use_regex`, `sort`, `page` and `columns`."""

import json
import re
from collections.abc import Callable, Iterable
from typing import Any, Final

from broker.api.topic_pattern import TopicPattern
from broker.protocols.http.rabbitmq.route import Json, ManagementCall
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument

PAGE_SIZE: Final = 100
MAX_PAGE_SIZE: Final = 500
MAX_COLUMNS: Final = 100


class InvalidPage(InvalidArgument):
    """The page number or size is not valid."""


class PageOutOfRange(InvalidArgument):
    """The page is beyond the last one."""


def listed(call: ManagementCall, items: list[Json]) -> list[Json] | Json:
    """Return the items, or an object with one page of them if the query has `page`."""
    if sort := call.query.get("sort"):
        items = sorted(items, key=lambda one: _sort_key(_at(one, sort.split("."))))
    if call.flag("sort_reverse"):
        items = items[::-1]
    if not call.query.get("page"):
        return with_columns(call, items)
    page, size = _number(call, "page", 1), _number(call, "page_size", PAGE_SIZE)
    if size > MAX_PAGE_SIZE:
        raise InvalidPage(f"invalid page_size {size}; use at most {MAX_PAGE_SIZE}")
    matches = name_filter(call)
    matching = [one for one in items if matches(one.get("name", ""))]
    pages = -(-len(matching) // size)
    if page > 1 and page > pages:
        raise PageOutOfRange(f"page {page} is out of range; the last page is {max(pages, 1)}")
    shown = matching[(page - 1) * size : page * size]
    return {
        "filtered_count": len(matching),
        "item_count": len(shown),
        "items": with_columns(call, shown),
        "page": page,
        "page_count": pages,
        "page_size": size,
        "total_count": len(items),
    }


def with_columns(call: ManagementCall, items: list[Json]) -> list[Json]:
    """Return the items with only the fields that `columns` names, such as `a,b.c`."""
    if not (text := call.query.get("columns")):
        return items
    if len(columns := [one.split(".") for one in text.split(",")]) > MAX_COLUMNS:
        raise InvalidArgument(f"too many columns: {len(columns):,}; use at most {MAX_COLUMNS}")
    return [_selected(one, columns) for one in items]


def _selected(item: Json, columns: list[list[str]]) -> Json:
    found = {}
    for name, value in item.items():
        below = [one[1:] for one in columns if one[0] == name]
        if [] in below:
            found[name] = value
        elif below and isinstance(value, dict):
            found[name] = _selected(value, below)
    return found


def _at(value: Any, names: Iterable[str]) -> object:
    for name in names:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _sort_key(value: object) -> tuple[int, float, str]:
    if isinstance(value, int | float):
        return 1, value, ""
    if value is None:
        return 0, 0, ""
    return 2, 0, value if isinstance(value, str) else json.dumps(value)


def name_filter(call: ManagementCall) -> Callable[[str], bool]:
    """Return whether the query selects a name. As in RabbitMQ, it filters only with `page`."""
    wanted = call.query.get("name", "") if call.query.get("page") else ""
    if call.flag("use_regex"):
        return TopicPattern(f"(?i){wanted}").occurs_in
    return lambda name: wanted.lower() in name.lower()


def _number(call: ManagementCall, name: str, default: int) -> int:
    text = call.query.get(name) or str(default)
    if not re.fullmatch(r"[1-9][0-9]{0,8}", text):
        raise InvalidPage(f"invalid {name} {quoted(text)}; use a positive integer")
    return int(text)
