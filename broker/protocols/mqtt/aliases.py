"""The topic aliases of one connection. The owner of the session sees only whole topics."""

from typing import Final

from broker.api.refusal import Refusal
from broker.features.mqtt.reasons import ReasonCode

ALIAS_BYTES: Final = 3
MAX_ALIASED_CHARACTERS: Final = 1_024
"""The longest topic that the broker gives an alias, and so keeps in memory."""


class ClientAliases:
    """The aliases that a client has defined for its publishes."""

    __slots__ = ("_max_alias", "_topics")

    def __init__(self, max_alias: int) -> None:
        self._max_alias = max_alias
        self._topics: dict[int, str] = {}

    def resolve(self, alias: int, topic: str) -> str:
        """Return the topic of a PUBLISH with an alias. A given topic replaces the old one."""
        if not 0 < alias <= self._max_alias:
            raise Refusal(
                ReasonCode.INVALID_TOPIC_ALIAS,
                f"invalid topic alias {alias}; aliases start at 1, and the limit is"
                f" {self._max_alias:,} (setting mqtt.max_topic_aliases)",
            )
        if topic:
            self._topics[alias] = topic
        elif alias not in self._topics:
            raise Refusal(
                ReasonCode.PROTOCOL_ERROR,
                f"unknown topic alias {alias}; send it with its topic first",
            )
        return self._topics[alias]


class BrokerAliases:
    """The aliases that a client has been sent. A new topic replaces the least recently used."""

    __slots__ = ("_aliases", "_max_alias")

    def __init__(self, max_alias: int) -> None:
        self._max_alias = max_alias
        self._aliases: dict[str, int] = {}

    def choose(self, topic: str) -> tuple[int, bool]:
        """Return an alias for a topic or 0, and whether the client knows it. Nothing changes."""
        if alias := self._aliases.get(topic):
            return alias, True
        if not ALIAS_BYTES < len(topic) <= MAX_ALIASED_CHARACTERS:
            return 0, False
        if len(self._aliases) < self._max_alias:
            return len(self._aliases) + 1, False
        return next(iter(self._aliases.values())), False

    def sent(self, topic: str, alias: int) -> None:
        """Record that the client gets a packet with the alias that `choose` has just returned."""
        aliases = self._aliases
        if aliases.pop(topic, None) is None and len(aliases) == self._max_alias:
            del aliases[next(iter(aliases))]
        aliases[topic] = alias
