"""Keeps a pattern consumer from receiving the dead letters of its own subscription."""

from __future__ import annotations

import re
from dataclasses import dataclass

from magnetar.dead_letter import DEAD_SUFFIX, default_dead_letter_topic


@dataclass(frozen=True, slots=True)
class OwnDeadLetters:
    """The dead-letter topics of one subscription on the topics of one pattern."""

    subscription: str
    named_topic: str = ""
    """The full name of the topic in its dead-letter policy, if any."""

    def left_out(self, topics: dict[str, int], expression: str) -> dict[str, int]:
        """Return the matching topics without the subscription's dead-letter topics, and without
        theirs, through which two subscriptions would pass a message to each other for ever."""
        dead = [name for name in topics if name.endswith(DEAD_SUFFIX)]
        own = {self.named_topic}
        if dead:
            own |= {default_dead_letter_topic(name, self.subscription) for name in topics}
            own |= {name for name in dead if self._origin_matches(name, expression)}
            own |= {
                name
                for name in dead
                if any(
                    name[: dash.start()] in own
                    for dash in re.finditer("-", name)
                    if dash.end() < len(name) - len(DEAD_SUFFIX)
                )
            }
        return {name: partitions for name, partitions in topics.items() if name not in own}

    def _origin_matches(self, name: str, expression: str) -> bool:
        """Also true if the original topic was deleted."""
        origin = name.removesuffix(f"-{self.subscription}{DEAD_SUFFIX}")
        try:
            return origin != name and re.fullmatch(expression, origin) is not None
        except re.error:  # syntax that only RE2 has
            return False
