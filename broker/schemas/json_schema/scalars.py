"""Checks single values against rules. Patterns run in RE2, whose time is linear."""

import math
from fractions import Fraction
from typing import Any, Final

import re2

from broker.schemas.json_schema.rules import SIZES, Constraint
from broker.schemas.language import Steps

LOWER: Final = frozenset({"minimum", *(f"min{size}" for size in SIZES)})
UPPER: Final = frozenset({"maximum", *(f"max{size}" for size in SIZES)})
_KIND_OF_TYPE: Final = {
    type(None): "null",
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}
_PATTERN_BYTES: Final = 64 << 10
_COMPILATION_STEPS: Final = 30

type Limit = tuple[float, bool]
"""An upper bound, and whether it is exclusive. A lower bound is one on the negated value."""
UNLIMITED: Final[Limit] = (math.inf, False)


def kind_of(value: Any) -> str:
    """Return the kind of a value that was parsed from its canonical text."""
    return _KIND_OF_TYPE[type(value)]


def limit_of(rule: Constraint) -> Limit:
    """Return the limit of a rule in `LOWER` or `UPPER`."""
    bound, is_exclusive = rule.value
    return -bound if rule.keyword in LOWER else bound, is_exclusive


def strictness(limit: Limit) -> tuple[float, bool]:
    """Return a key by which a stricter limit is the smaller one."""
    return limit[0], not limit[1]


def leave_nothing(lower: Limit, upper: Limit) -> bool:
    """Return whether no number is within both limits."""
    return -lower[0] > upper[0] or (-lower[0] == upper[0] and (lower[1] or upper[1]))


class Checker:
    """Checks values, and counts the work as steps."""

    def __init__(self, steps: Steps) -> None:
        self._steps = steps
        self._patterns: dict[str, Any] = {}

    def satisfies(self, value: Any, rule: Constraint) -> bool | None:
        """Return whether a value satisfies a bound, a step or a pattern, or None if unknown."""
        self._steps.take()
        if kind_of(value) not in rule.kinds:
            return True
        if rule.keyword in LOWER or rule.keyword in UPPER:
            size = value if isinstance(value, int | float) else len(value)
            own = (-size if rule.keyword in LOWER else size, False)
            return strictness(own) <= strictness(limit_of(rule))
        if rule.keyword == "multipleOf":
            return self.is_multiple(value, rule.value)
        return self.matches(rule.value, value) if rule.keyword == "pattern" else None

    def is_multiple(self, value: float, step: float) -> bool:
        """Return whether a number is a multiple of another, as decimals."""
        texts = str(value), str(step)
        self._steps.take(1 + sum(map(len, texts)) // 100)
        is_finite = abs(value) < math.inf and abs(step) < math.inf
        return is_finite and Fraction(texts[0]) % Fraction(texts[1]) == 0

    def matches(self, pattern: str, text: str) -> bool | None:
        """Return whether a pattern occurs in a text, or None if RE2 cannot tell."""
        if pattern not in self._patterns:
            self._steps.take(_COMPILATION_STEPS + len(pattern))
            options = re2.Options()
            options.log_errors, options.max_mem = False, _PATTERN_BYTES
            try:
                self._patterns[pattern] = re2.compile(pattern, options)
            except re2.error:
                self._patterns[pattern] = None
        if (compiled := self._patterns[pattern]) is None:
            self._steps.take()
            return None
        self._steps.take(1 + len(text) * compiled.programsize // 1_000)
        return compiled.search(text) is not None
