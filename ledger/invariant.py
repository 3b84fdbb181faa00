"""Assertions of the protocol's rules that stay active in production."""


class ProtocolViolation(AssertionError):
    """A rule of the protocol was violated, which is a bug. Never catch this to continue."""


def invariant(holds: bool, rule: str, text: str) -> None:
    """Raise ProtocolViolation if the condition is false.

    Unlike `assert`, this check also runs under `python -O`.
    """
    if not holds:
        raise ProtocolViolation(f"{rule}: {text}")
