"""Groups the reasons of dead letters that differ only in ids and numbers other than error codes."""

import re
from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

from broker.selector.like import LikePattern

ESCAPE: Final = "!"
MAX_PATTERNS: Final = 20
"""The number of groups, largest first, that may join several reasons."""
_WORD: Final = re.compile(r"([^\W_]+(?:[-_.][^\W_]+)*)")
_CODE: Final = re.compile(
    r"(?i:\b(?:https?(?:/[\d.]+)?|status|(?:status_?|error_?)?code|errno|error|sqlstate))"
    r"\W{0,3}(\d{1,5})\b|\b([45]\d\d) [A-Z][a-z]"
)
"""A number after a word such as `HTTP` or `code`, or a status with its phrase: `404 Not Found`."""


class ReasonGroup(NamedTuple):
    text: str
    letters: int
    pattern: str = ""
    """A LIKE pattern for exactly its reasons, or empty if `text` is the only one."""


def grouped(reasons: Iterable[str]) -> list[ReasonGroup]:
    counts = Counter(reasons)
    similar: dict[tuple[object, ...], list[str]] = {}
    for reason in counts:
        parts = (None if any(map(str.isdigit, one)) else one for one in _WORD.split(reason))
        similar.setdefault((*parts, *_CODE.findall(reason)), []).append(reason)
    groups: list[ReasonGroup] = []
    tried = 0
    for alike in sorted(similar.values(), key=lambda one: -sum(counts[x] for x in one)):
        if alike[1:] and (tried := tried + 1) <= MAX_PATTERNS:
            joined = _joined(alike, sum(counts[one] for one in alike))
            pattern = LikePattern(joined.pattern, ESCAPE)
            # Otherwise a redrive of this group would also move the dead letters of another.
            if sum(bool(pattern.matches(one)) for one in counts) == len(alike):
                groups.append(joined)
                continue
        groups += (ReasonGroup(one, counts[one]) for one in alike)
    return groups


def _joined(reasons: list[str], letters: int) -> ReasonGroup:
    columns = zip(*map(_WORD.split, reasons), strict=True)
    parts = [column[0] if len({*column}) == 1 else None for column in columns]
    text = "".join("…" if one is None else one for one in parts)
    pattern = "".join(
        "%" if one is None else re.sub(f"[%_{ESCAPE}]", rf"{ESCAPE}\g<0>", one) for one in parts
    )
    return ReasonGroup(text, letters, pattern)
