"""Keeps a pattern consumer from receiving the dead letters of its own subscription."""

import re
from dataclasses import dataclass

from magnetar.dead_letter import DEAD_SUFFIX, default_dead_letter_topic


@dataclass(frozen=True, slots=True)
class OwnDeadLetters:
    """Recognises a subscription's own dead-letter topics among the topics that match its
    pattern.
    """

    subscription: str
    named_topic: str = ""
    """The full name of the topic in the subscription's dead-letter policy, if any."""

    def left_out(self, topics: dict[str, int], expression: str) -> dict[str, int]:
        """Return the given topics, except for this subscription's dead-letter topics.

        The dead-letter topics of those dead-letter topics are left out too, whichever subscription
        they belong to. Otherwise two pattern subscriptions could pass a failing message back and
        forth forever.
        """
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
        """Return whether `name` is the default dead-letter topic of a topic that matches the
        pattern.

        The check compares only names, so it also works after the original topic was deleted.
        """
        origin = name.removesuffix(f"-{self.subscription}{DEAD_SUFFIX}")
        try:
            return origin != name and re.fullmatch(expression, origin) is not None
        except re.error:  # syntax that only RE2 has
            return False
