"""A consumer's filter: tags and an expression."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import override

from broker.selector.evaluation import Condition, condition_of
from broker.selector.expression import Expression, FieldName, size_of, wildcards_of
from broker.selector.json_body import text_at
from broker.selector.parser import parse_basic, parse_expression
from broker.selector.tags import parse_tags
from magnetar.entry import EntryView


@dataclass(frozen=True, slots=True)
class MessageFilter:
    """A parsed filter. Two filters that differ only in formatting compare equal.

    A message matches if its tag is in `tags` and the expression is true. If `tags` is None, the tag
    is not checked. As in SQL, an expression that evaluates to UNKNOWN does not match.
    """

    tags: frozenset[str] | None
    expression: Expression | None
    tags_text: str = field(compare=False)
    expression_text: str = field(compare=False)
    condition: Condition | None = field(compare=False, repr=False)
    steps: int = field(compare=False)
    """The maximum number of evaluation steps per message, ignoring the length of its strings."""
    wildcards: int = field(compare=False)
    """The total length of the LIKE patterns that contain `_`."""

    @override
    def __str__(self) -> str:
        parts = []
        if self.tags is not None:
            parts.append(f"tags {self.tags_text!r}")
        if self.expression is not None:
            parts.append(f"filter {self.expression_text!r}")
        return " and ".join(parts)

    def wants(self, view: EntryView, index: int) -> bool:
        """Return whether message `index` matches. Raises InvalidFrame if it cannot be decoded."""
        if self.tags is not None and view.tag(index) not in self.tags:
            return False
        return self.condition is None or self.condition(MessageFields(view, index)) is True


class AnyFilter:
    """Matches the messages that at least one of several filters matches."""

    def __init__(self, filters: Iterable[MessageFilter]) -> None:
        self._filters = tuple(filters)
        self.steps = sum(one.steps for one in self._filters)
        self.wildcards = sum(one.wildcards for one in self._filters)

    def wants(self, view: EntryView, index: int) -> bool:
        """Return whether message `index` matches. Raises InvalidFrame if it cannot be decoded."""
        return any(one.wants(view, index) for one in self._filters)


def texts_of(wanted: MessageFilter | None) -> tuple[str, str]:
    """Return the tags and the expression from which `parse_filter` builds this filter."""
    return (wanted.tags_text, wanted.expression_text) if wanted else ("", "")


def parse_filter(tags: str, expression: str) -> MessageFilter | None:
    """Parse tags and an expression into a filter.

    Return None if there is no tag restriction and no expression. Raises FilterSyntaxError.
    """
    wanted = parse_tags(tags)
    parsed = None
    if expression.strip():
        parsed = parse_basic(expression) or parse_expression(expression)
    if wanted is None and parsed is None:
        return None
    return MessageFilter(
        tags=wanted,
        expression=parsed,
        tags_text=tags if wanted is not None else "",
        expression_text=expression if parsed is not None else "",
        condition=None if parsed is None else condition_of(parsed),
        steps=2 if parsed is None else 2 + size_of(parsed),
        wildcards=0 if parsed is None else wildcards_of(parsed),
    )


class MessageFields:
    """One message's fields and properties. The properties are decoded on first use.

    `document` is the parsed JSON payload, if the expression needs it.
    """

    __slots__ = ("_document", "_index", "_properties", "_view")

    def __init__(self, view: EntryView, index: int, document: object = None) -> None:
        self._document = document
        self._view = view
        self._index = index
        self._properties: dict[str, str] | None = None

    def property(self, name: str) -> str | None:
        if self._properties is None:
            self._properties = self._view.properties(self._index)
        return self._properties.get(name)

    def body(self, path: tuple[str, ...]) -> str | None:
        return text_at(self._document, path)

    def field(self, name: FieldName) -> str | int | None:
        view, index = self._view, self._index
        match name:
            case FieldName.KEY:
                return view.key(index)
            case FieldName.TAG:
                return view.tag(index)
            case FieldName.PRODUCER:
                return view.origin(index).producer_name
            case FieldName.SEQUENCE_ID:
                return view.origin(index).sequence_id
            case FieldName.PUBLISH_TIME:
                return view.origin(index).publish_time_ms
            case FieldName.EVENT_TIME:
                return view.event_time_ms(index) or None
