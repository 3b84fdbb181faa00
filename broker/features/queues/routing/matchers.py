"""Finds the bindings of one exchange that match a message."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from broker.features.queues.routing.table import Table, decode_table
from broker.features.queues.routing.values import Binding, MatchType
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument

Bindings = dict[Binding, None]
_MATCH_MODES: Final = ("all", "any", "all-with-x", "any-with-x")


class Matcher:
    """The bindings of a fanout exchange, which all match. Other exchange types subclass it."""

    def __init__(self) -> None:
        self.bindings: Bindings = {}

    def add(self, binding: Binding) -> None:
        self.bindings[binding] = None

    def remove(self, binding: Binding) -> None:
        """Remove a binding. Raises KeyError if it was not added."""
        del self.bindings[binding]

    def match(self, keys: Sequence[str], headers: Table) -> Iterable[Binding]:
        """Return the bindings that match these routing keys and headers, possibly repeated."""
        return self.bindings


class DirectMatcher(Matcher):
    """Matches the bindings whose routing key equals one of the message's keys."""

    def __init__(self) -> None:
        super().__init__()
        self._by_key: dict[str, Bindings] = {}

    def add(self, binding: Binding) -> None:
        super().add(binding)
        self._by_key.setdefault(binding.routing_key, {})[binding] = None

    def remove(self, binding: Binding) -> None:
        super().remove(binding)
        del self._by_key[binding.routing_key][binding]
        if not self._by_key[binding.routing_key]:
            del self._by_key[binding.routing_key]

    def match(self, keys: Sequence[str], headers: Table) -> Iterable[Binding]:
        return [one for key in keys for one in self._by_key.get(key, ())]


class _Node:
    __slots__ = ("bindings", "children", "repeats")

    def __init__(self, word: str) -> None:
        self.repeats = word == "#"
        self.children: dict[str, _Node] = {}
        self.bindings: Bindings = {}


class TopicMatcher(Matcher):
    """A trie of words, in which `*` matches one word and `#` any number.

    All paths advance together, so that many `#` in a pattern cost no backtracking.
    """

    def __init__(self) -> None:
        super().__init__()
        self._root = _Node("")

    def add(self, binding: Binding) -> None:
        super().add(binding)
        node = self._root
        for word in _words(binding.routing_key):
            node = node.children.setdefault(word, _Node(word))
        node.bindings[binding] = None

    def remove(self, binding: Binding) -> None:
        super().remove(binding)
        words, path = _words(binding.routing_key), [self._root]
        for word in words:
            path.append(path[-1].children[word])
        del path[-1].bindings[binding]
        while words and not (path[-1].bindings or path[-1].children):
            path.pop()
            del path[-1].children[words.pop()]

    def match(self, keys: Sequence[str], headers: Table) -> Iterator[Binding]:
        for key in keys:
            nodes = _with_empty_matches([self._root])
            for word in _words(key):
                following = [one for one in nodes if one.repeats]
                for node in nodes:
                    following += filter(None, (node.children.get(word), node.children.get("*")))
                nodes = _with_empty_matches(following)
            for node in nodes:
                yield from node.bindings


def _words(key: str) -> list[str]:
    return key.split(".") if key else []


def _with_empty_matches(nodes: Iterable[_Node]) -> dict[_Node, None]:
    found: dict[_Node, None] = {}
    node: _Node | None
    for node in nodes:
        while node is not None and node not in found:
            found[node] = None
            node = node.children.get("#")
    return found


class Condition(NamedTuple):
    """The arguments of a binding of a headers exchange. A value of None matches any."""

    needs_all: bool
    values: Table

    @classmethod
    def parse(cls, arguments: bytes) -> Condition:
        """Parse a binding's encoded arguments. Raises InvalidArgument for an unknown `x-match`."""
        table = decode_table(arguments)
        if (mode := table.pop("x-match", "all")) not in _MATCH_MODES:
            raise InvalidArgument(
                f"invalid argument x-match: {quoted(mode)}; use one of {', '.join(_MATCH_MODES)}"
            )
        if not mode.endswith("-with-x"):
            table = {name: value for name, value in table.items() if not name.startswith("x-")}
        return cls(mode.startswith("all"), table)

    def matches(self, headers: Table) -> bool:
        """Return whether the headers have all of the values, or any unless `needs_all` is set."""
        return (all if self.needs_all else any)(
            name in headers and (value is None or _is_equal(value, headers[name]))
            for name, value in self.values.items()
        )


def _is_equal(left: object, right: object) -> bool:
    return left == right and isinstance(left, bool) == isinstance(right, bool)


class HeadersMatcher(Matcher):
    """Matches the bindings whose `Condition` holds for the message's headers."""

    def __init__(self) -> None:
        super().__init__()
        self._conditions: dict[Binding, Condition] = {}

    def add(self, binding: Binding) -> None:
        super().add(binding)
        self._conditions[binding] = Condition.parse(binding.arguments)

    def remove(self, binding: Binding) -> None:
        super().remove(binding)
        del self._conditions[binding]

    def match(self, keys: Sequence[str], headers: Table) -> Iterable[Binding]:
        return [one for one, condition in self._conditions.items() if condition.matches(headers)]


MATCHERS: Final[dict[MatchType, type[Matcher]]] = {
    MatchType.DIRECT: DirectMatcher,
    MatchType.FANOUT: Matcher,
    MatchType.TOPIC: TopicMatcher,
    MatchType.HEADERS: HeadersMatcher,
}
