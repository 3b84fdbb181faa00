"""Sorts MQTT topics level by level, and finds the matches of a filter in that order."""

import re
from collections.abc import Callable
from functools import cached_property
from itertools import takewhile
from typing import Final, override

SEPARATOR: Final = "\x01"
"""Replaces the slashes in a key. It sorts before all characters that a topic can have."""
_AFTER_CHILDREN: Final = "\x02"


def key_of(topic: str) -> str:
    return topic.replace("/", SEPARATOR)


def topic_of(key: str) -> str:
    return key.replace(SEPARATOR, "/")


def after(key: str) -> str:
    """Return the lowest key above this one."""
    return key + SEPARATOR


def after_children(key: str) -> str:
    """Return the lowest key above this one and all that have further levels."""
    return key + _AFTER_CHILDREN


def has_wildcard(topic_filter: str) -> bool:
    return "+" in topic_filter or "#" in topic_filter


class Pattern:
    """A topic filter, for searching sorted keys."""

    def __init__(self, topic_filter: str) -> None:
        self._levels = topic_filter.split("/")
        prefix = self._plain_levels(0)
        self.end = SEPARATOR.join(prefix) + _AFTER_CHILDREN if prefix else None
        """A key above all matches, or None if the filter begins with a wildcard."""

    def _plain_levels(self, first: int) -> list[str]:
        return [*takewhile(lambda one: one not in ("+", "#"), self._levels[first:])]

    @cached_property
    def matches(self) -> Callable[[str], object]:
        """A function whose result is true for the keys that match."""
        parts = [
            f"[^{SEPARATOR}]*+" if one == "+" else re.escape(one)
            for one in self._levels
            if one != "#"
        ]
        text = SEPARATOR.join(parts)
        if self._levels[-1] == "#":
            text += f"(?:{SEPARATOR}.*)?" if parts else ".*"
        return re.compile(text if self.end else rf"(?!\$){text}").fullmatch

    def seek(self, key: str) -> str | None:
        """Skip keys that cannot match, from this one on. Return None if no match can follow."""
        parts, levels, wildcard = key.split(SEPARATOR), self._levels, None
        for at, level in enumerate(levels):
            if level == "#":
                return key
            if at == len(parts) or (level != "+" and parts[at] < level):
                return SEPARATOR.join(parts[:at] + self._plain_levels(at))
            if level == "+":
                wildcard = at
            elif parts[at] > level:
                break
        else:
            if len(parts) == len(levels):
                return key
        return None if wildcard is None else SEPARATOR.join(parts[: wildcard + 1]) + _AFTER_CHILDREN


class Subtree(Pattern):
    """All keys with a prefix, which is empty or ends with `SEPARATOR`."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self.end = after_children(prefix[:-1]) if prefix else None

    @cached_property
    @override
    def matches(self) -> Callable[[str], object]:
        return lambda key: key.startswith(self._prefix)

    @override
    def seek(self, key: str) -> str | None:
        return max(key, self._prefix) if self.end is None or key < self.end else None
