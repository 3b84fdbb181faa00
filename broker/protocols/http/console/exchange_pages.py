"""A namespace's exchanges, bindings and queues, and where a routing key would go."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from broker.protocols.http.console.page import NAMESPACE, Call, Page, Values
from magnetar.admin.codec import table_of
from magnetar.admin.exchange_values import BindingInfo
from magnetar.errors import InvalidArgument, ResourceNotFound

DRAWN_BINDINGS: Final = 60
ROW: Final = 44
COLUMN: Final = 380
BOX: Final = 190


class Box(NamedTuple):
    name: str
    is_exchange: bool
    x: int
    y: int


class Arrow(NamedTuple):
    label: str
    start: Box
    end: Box
    y: int
    """Where its label is."""


def _drawing(links: Iterable[tuple[str, str, bool, str]]) -> Values:
    """Give each link a row. Queues are in the last column, and exchanges before their targets."""
    labels: dict[tuple[str, str, bool], list[str]] = {}
    for source, destination, to_exchange, label in links:
        labels.setdefault((source, destination, to_exchange), []).append(label)
    inner = {destination for _, destination, to_exchange in labels if to_exchange}
    last, boxes, arrows = 2 if inner else 1, dict[tuple[str, bool], Box](), []
    taken: set[tuple[int, int]] = set()

    def box(name: str, is_exchange: bool, y: int) -> Box:
        if (name, is_exchange) not in boxes:
            x = COLUMN * (int(name in inner) if is_exchange else last) + 2
            while (x, y) in taken:
                y += ROW
            taken.add((x, y))
            boxes[name, is_exchange] = Box(name, is_exchange, x, y)
        return boxes[name, is_exchange]

    for row, ((source, destination, to_exchange), keys) in enumerate(labels.items()):
        y = ROW * row + ROW // 2
        ends = box(source, True, y), box(destination, to_exchange, y)
        arrows.append(Arrow(", ".join(filter(None, keys)), *ends, y))
    return {
        "boxes": [*boxes.values()],
        "arrows": arrows,
        "box_width": BOX,
        "width": COLUMN * last + BOX + 4,
        "height": max([ROW * len(arrows), *(y + ROW // 2 for _, y in taken)]),
    }


def _label(binding: BindingInfo) -> str:
    return binding.routing_key or " ".join(
        f"{name}={one}" for name, one in binding.arguments.items()
    )


async def _exchanges(call: Call) -> Values:
    api, query = call.administration.exchanges, call.query
    exchanges, more_exchanges = await api.exchanges(call.namespace)
    queues, more_queues = await api.queues(call.namespace)
    bindings, more_bindings = await api.bindings(call.namespace)
    reached, problem = None, ""
    if "key" in query:
        try:
            headers = table_of(call.text("headers"))
            reached = await api.route(
                call.namespace, query.get("exchange", ""), query["key"], headers
            )
        except (InvalidArgument, ResourceNotFound) as error:
            problem = str(error)
    links = [(one.exchange, one.destination, one.to_exchange, _label(one)) for one in bindings]
    links += [
        (one.name, alternate, True, "if nothing matches")
        for one in exchanges
        if (alternate := one.arguments.get("alternate-exchange"))
    ]
    if len(links) > DRAWN_BINDINGS:
        links.sort(key=lambda link: link[0] != query.get("exchange"))
    return {
        "exchanges": exchanges,
        "queues": queues,
        "bindings": bindings,
        "is_cut": bool(more_exchanges or more_queues or more_bindings),
        "undrawn": max(len(links) - DRAWN_BINDINGS, 0),
        "drawing": _drawing(links[:DRAWN_BINDINGS]),
        "reached": reached,
        "route_problem": problem,
    }


PAGES: Final = (Page("exchanges", "exchanges.list", _exchanges, NAMESPACE),)
ACTIONS: Final = ()
