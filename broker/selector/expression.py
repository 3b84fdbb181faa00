"""The syntax tree of a filter expression.

Nodes are frozen and hold no source positions, so formatting does not affect equality.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum


class ValueKind(Enum):
    """The static type of a value.

    OPEN is a string that is converted to a number or a boolean where needed. All properties are
    OPEN.
    """

    TEXT = "a string"
    NUMBER = "a number"
    TRUTH = "a condition"
    OPEN = "a property"


class FieldName(Enum):
    """The message fields that a filter can use besides properties."""

    KEY = "key"
    TAG = "tag"
    PRODUCER = "producer"
    SEQUENCE_ID = "sequence_id"
    PUBLISH_TIME = "publish_time"
    EVENT_TIME = "event_time"

    @property
    def kind(self) -> ValueKind:
        texts = (FieldName.KEY, FieldName.TAG, FieldName.PRODUCER)
        return ValueKind.OPEN if self in texts else ValueKind.NUMBER


class Comparison(Enum):
    EQUAL = "="
    UNEQUAL = "<>"
    BELOW = "<"
    AT_MOST = "<="
    ABOVE = ">"
    AT_LEAST = ">="


class Arithmetic(Enum):
    ADD = "+"
    SUBTRACT = "-"
    MULTIPLY = "*"
    DIVIDE = "/"


class TextOperator(Enum):
    CONTAINS = "CONTAINS"
    STARTSWITH = "STARTSWITH"
    ENDSWITH = "ENDSWITH"


@dataclass(frozen=True, slots=True)
class Literal:
    value: str | int | float


@dataclass(frozen=True, slots=True)
class TruthLiteral:
    """The literal TRUE or FALSE.

    This class is separate from `Literal` because `True == 1` in Python. With one class, the nodes
    for TRUE and 1 would compare equal.
    """

    value: bool


@dataclass(frozen=True, slots=True)
class Property:
    name: str
    otherwise: FieldName | None = None
    """The message field to use if the message lacks this property."""


@dataclass(frozen=True, slots=True)
class BodyValue:
    """A value in a JSON payload. `path` has the member names and array indexes that lead to it."""

    path: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Field:
    name: FieldName


@dataclass(frozen=True, slots=True)
class Negative:
    operand: Expression


@dataclass(frozen=True, slots=True)
class Calculate:
    sign: Arithmetic
    left: Expression
    right: Expression


@dataclass(frozen=True, slots=True)
class Compare:
    sign: Comparison
    left: Expression
    right: Expression


@dataclass(frozen=True, slots=True)
class Between:
    operand: Expression
    lowest: Expression
    highest: Expression


@dataclass(frozen=True, slots=True)
class In:
    operand: Expression
    options: tuple[Literal | TruthLiteral, ...]


@dataclass(frozen=True, slots=True)
class Like:
    operand: Expression
    pattern: str
    escape: str = ""


@dataclass(frozen=True, slots=True)
class HasText:
    """As in RocketMQ, it is false for a missing value or an empty `text`, even if `is_negated`."""

    operator: TextOperator
    operand: Expression
    text: str
    is_negated: bool


@dataclass(frozen=True, slots=True)
class IsNull:
    operand: Expression


@dataclass(frozen=True, slots=True)
class Not:
    operand: Expression


@dataclass(frozen=True, slots=True)
class And:
    operands: tuple[Expression, ...]


@dataclass(frozen=True, slots=True)
class Or:
    operands: tuple[Expression, ...]


Expression = (
    Literal
    | TruthLiteral
    | Property
    | BodyValue
    | Field
    | Negative
    | Calculate
    | Compare
    | Between
    | In
    | Like
    | HasText
    | IsNull
    | Not
    | And
    | Or
)


def kind_of(expression: Expression) -> ValueKind:
    """Return the static type of an expression."""
    match expression:
        case Literal(value=value):
            return ValueKind.TEXT if isinstance(value, str) else ValueKind.NUMBER
        case Property() | BodyValue():
            return ValueKind.OPEN
        case Field(name=name):
            return name.kind
        case Negative() | Calculate():
            return ValueKind.NUMBER
    return ValueKind.TRUTH


def parts_of(expression: Expression) -> tuple[Expression, ...]:
    """Return the direct children of a node."""
    match expression:
        case Negative(operand=operand) | Not(operand=operand) | IsNull(operand=operand):
            return (operand,)
        case Like(operand=operand) | In(operand=operand) | HasText(operand=operand):
            return (operand,)
        case Calculate(left=left, right=right) | Compare(left=left, right=right):
            return left, right
        case Between():
            return expression.operand, expression.lowest, expression.highest
        case And(operands=operands) | Or(operands=operands):
            return operands
    return ()


def _levels(expression: Expression) -> Iterator[list[Expression]]:
    level = [expression]
    while level:
        yield level
        level = [part for one in level for part in parts_of(one)]


def height_of(expression: Expression) -> int:
    """Return the height of the tree."""
    return sum(1 for _ in _levels(expression))


def size_of(expression: Expression) -> int:
    """Return the number of nodes, not counting the values in IN lists."""
    return sum(map(len, _levels(expression)))


def reads_body(expression: Expression) -> bool:
    """Return whether the expression uses a value of the payload."""
    return any(isinstance(one, BodyValue) for level in _levels(expression) for one in level)


def wildcards_of(expression: Expression) -> int:
    """Return the total length of the LIKE patterns that contain the wildcard `_`.

    Matching these patterns takes at most this many steps per character of the matched text.
    """
    return sum(
        len(one.pattern)
        for level in _levels(expression)
        for one in level
        if isinstance(one, Like) and "_" in one.pattern
    )
