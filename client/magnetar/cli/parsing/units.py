"""Parses options whose names end in a unit, so that `--wait-ms 500` and `--wait-ms 5s` work."""

import math
from collections.abc import Callable
from typing import Any

import typer

from magnetar.errors import InvalidArgument
from magnetar.quantity import Unit, count_of, unit_of


def in_unit(
    name: str, minimum: float, maximum: float = math.inf, *, whole: bool = True
) -> Callable[[Any], Any]:
    """Return a parser for an option whose name ends in a unit, such as `wait_ms`.

    The parser converts a value such as `5s` to that unit. The minimum and the maximum are
    inclusive.
    """
    unit = unit_of(name)
    assert unit is not None, name

    def read(value: Any) -> Any:
        number = _number(str(value), unit)
        if whole and isinstance(number, float):
            raise typer.BadParameter(f"{value!r} is not a whole number of {unit.plural}")
        if not minimum <= number <= maximum:
            upper = "" if maximum == math.inf else f" and at most {maximum:g}"
            raise typer.BadParameter(
                f"{value!r} is out of range: it is {number:g} {unit.plural}, but must be at least"
                f" {minimum:g}{upper}"
            )
        return number

    return read


def _number(text: str, unit: Unit) -> int | float:
    try:
        return count_of(text, unit)
    except InvalidArgument as error:
        raise typer.BadParameter(str(error)) from None
