"""An error that carries the code of one wire protocol."""

from enum import IntEnum

from magnetar.errors import MagnetarError


class Refusal(MagnetarError):
    """An error with a protocol's own code, for cases that no type of error stands for.

    Each protocol has an enum of its codes. Their numbers overlap, so read one with `own_code`.
    """

    def __init__(self, code: IntEnum, message: str) -> None:
        super().__init__(message)
        self._code = code


def own_code[Code: IntEnum](error: Exception, codes: type[Code]) -> Code | None:
    """Return the code of a `Refusal`, or None for another protocol's and for any other error."""
    return error._code if isinstance(error, Refusal) and isinstance(error._code, codes) else None
