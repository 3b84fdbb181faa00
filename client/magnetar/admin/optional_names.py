"""Tells a name that was left out from an empty one, which an unset variable gives.

Brokers take an empty field of a request for "all", so an empty name must not reach them.
"""

from typing import Final

from magnetar.errors import InvalidArgument


class _LeftOut(str):
    __slots__ = ()


LEFT_OUT: Final[str] = _LeftOut()
"""Stands for None where the type is `str`, as in a request that a broker passes on."""


def optional_name(name: str | None, argument: str) -> str:
    """Return the field of a request for a name that may be left out. Raises InvalidArgument."""
    if name == "" and name is not LEFT_OUT:
        raise InvalidArgument(f"{argument} is empty; give a name, or leave the argument out")
    return name or ""
