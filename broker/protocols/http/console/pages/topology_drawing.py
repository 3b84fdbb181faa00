"""Lays out exchanges and queues as boxes, and their bindings as arrows."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from broker.protocols.http.console.page import Values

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


def drawing_of(links: Iterable[tuple[str, str, bool, str]]) -> Values:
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
