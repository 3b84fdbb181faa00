"""Decides from their form whether one filter accepts every message that another accepts."""

from functools import cache

from broker.selector.expression import (
    And,
    Compare,
    Comparison,
    Expression,
    In,
    Literal,
    Negative,
    Or,
)
from broker.selector.message_filter import MessageFilter, parse_filter


def includes(wide: MessageFilter | None, narrow: MessageFilter | None) -> bool:
    """Return whether `wide` is certain to match all that `narrow` does. None matches everything."""
    if wide is None or narrow is None:
        return wide is None
    if wide.tags is not None and (narrow.tags is None or not narrow.tags <= wide.tags):
        return False
    if wide.expression is None or narrow.expression is None:
        return wide.expression is None

    @cache  # without it, nested conditions take exponential time
    def implies(given: Expression, then: Expression) -> bool:
        if given == then:
            return True
        if isinstance(given, Or):
            return all(implies(one, then) for one in given.operands)
        if isinstance(then, And):
            return all(implies(given, one) for one in then.operands)
        return (
            (isinstance(given, And) and any(implies(one, then) for one in given.operands))
            or (isinstance(then, Or) and any(implies(given, one) for one in then.operands))
            or (isinstance(then, In) and _chooses_among(given, then))
            or (
                isinstance(given, Compare) and isinstance(then, Compare) and _is_beyond(given, then)
            )
        )

    return implies(narrow.expression, wide.expression)


def widened(old: MessageFilter | None, new: MessageFilter | None) -> MessageFilter | None:
    """Return a filter that matches at least what these two do, which is one of them if possible.

    Raises FilterSyntaxError if it would exceed the limits of a filter.
    """
    if includes(old, new):
        return old
    if old is None or new is None or includes(new, old):
        return new
    tags = " || ".join(sorted(old.tags | new.tags)) if old.tags and new.tags else ""
    if old.expression is None or new.expression is None:
        return parse_filter(tags, "")
    if old.expression == new.expression:
        return parse_filter(tags, old.expression_text)
    return parse_filter(tags, f"({old.expression_text}) OR ({new.expression_text})")


def _is_beyond(given: Compare, then: Compare) -> bool:
    """Return whether both set a numeric bound on the same side, and `given` is the stricter."""
    strict, loose, signs = _number(given.right), _number(then.right), {given.sign, then.sign}
    if strict is None or loose is None or given.left != then.left:
        return False
    if signs <= {Comparison.ABOVE, Comparison.AT_LEAST}:
        return strict >= loose if given.sign is Comparison.ABOVE else strict > loose
    if signs <= {Comparison.BELOW, Comparison.AT_MOST}:
        return strict <= loose if given.sign is Comparison.BELOW else strict < loose
    return False


def _number(expression: Expression) -> float | None:
    match expression:
        case Literal(int() | float() as value):
            return value
        case Negative(Literal(int() | float() as value)):
            return -value
    return None


def _chooses_among(given: Expression, choice: In) -> bool:
    if isinstance(given, In):
        return given.operand == choice.operand and set(given.options) <= set(choice.options)
    if isinstance(given, Compare) and given.sign is Comparison.EQUAL:
        return given.left == choice.operand and given.right in choice.options
    return False
