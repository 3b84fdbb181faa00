"""Counts the messages that a subscription's filter skips, by their tags."""

import re
from collections import Counter
from typing import Final

from magnetar.admin.topic_values import SkippedTag

MAX_TAGS: Final = 20
"""The number of tags that are counted. As many again are, if they resemble a wanted tag."""
MAX_TAG_CHARACTERS: Final = 128
NEW_TAGS_PER_ENTRY: Final = 8
"""Bounds the work for a topic in which each message has another tag."""
_SEPARATORS: Final = re.compile(r"(?<!\d)[-_.\s]|[-_.\s](?!\d)")


def _normalized(tag: str) -> str:
    """Return a tag without its case and separators. Those between digits stay, as in `1.10`."""
    return _SEPARATORS.sub("", tag).casefold()


class SkippedTags:
    """What one subscription has skipped since its topic was loaded."""

    def __init__(self) -> None:
        self.messages = 0
        self._by_tag: dict[str, SkippedTag] = {}
        self._wanted: frozenset[str] = frozenset()
        self._similar: dict[str, str] = {}

    def add(self, tags: Counter[str | None], time_ms: int, wanted: frozenset[str]) -> None:
        """Count the skipped messages of one entry. `wanted` has the tags of the filter."""
        if wanted != self._wanted:
            self._wanted, self._similar = wanted, {_normalized(one): one for one in sorted(wanted)}
            self._by_tag.clear()
        self.messages += tags.total()
        examined = 0
        for whole, count in tags.items():
            tag = (whole or "")[:MAX_TAG_CHARACTERS]
            if (known := self._by_tag.get(tag)) is not None:
                self._by_tag[tag] = SkippedTag(
                    tag, known.messages + count, time_ms, known.resembles
                )
            elif (examined := examined + 1) <= NEW_TAGS_PER_ENTRY:
                is_other = tag and whole not in wanted  # or else the expression has rejected it
                resembles = self._similar.get(_normalized(tag), "") if is_other else ""
                if len(self._by_tag) < MAX_TAGS * (2 if resembles else 1):
                    self._by_tag[tag] = SkippedTag(tag, count, time_ms, resembles)

    def stats(self, wanted: frozenset[str]) -> tuple[SkippedTag, ...]:
        """Return the tags, unless they were counted for other wanted tags than these."""
        return tuple(self._by_tag.values()) if wanted == self._wanted else ()
