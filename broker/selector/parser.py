"""Parses tokens into an expression by precedence climbing, with limits on depth and size.

The operators, from lowest to highest precedence, are OR, AND, NOT, comparisons (`= <> < <= > >= IN
LIKE BETWEEN IS CONTAINS STARTSWITH ENDSWITH`), `+ -`, `* /` and the unary sign. Static types are
checked here, so that `price > 'a' + 1` fails when the consumer subscribes instead of silently
matching nothing.

The basic syntax is that of release 0.3. The extended syntax adds the rest of RocketMQ's grammar. It
is tried second, so a valid basic expression keeps its meaning, even if it has `--` in it.
"""

import math
from typing import NoReturn

from broker.selector.expression import (
    And,
    Arithmetic,
    Between,
    BodyValue,
    Calculate,
    Compare,
    Comparison,
    Expression,
    Field,
    FieldName,
    HasText,
    In,
    IsNull,
    Like,
    Literal,
    Negative,
    Not,
    Or,
    Property,
    TextOperator,
    TruthLiteral,
    ValueKind,
    height_of,
    kind_of,
)
from broker.selector.lexer import FilterSyntaxError, Token, TokenKind, path_of, tokens_of

MAX_DEPTH = 48
"""Maximum nesting of parentheses, NOT, signs and arithmetic."""
MAX_NODES = 256
MAX_PATTERN_CHARACTERS = 256

_OR, _AND, _NOT, _COMPARE, _SUM, _PRODUCT, _SIGN = range(1, 8)
_COMPARISONS = {one.value: one for one in Comparison}
_SUMS = {one.value: one for one in (Arithmetic.ADD, Arithmetic.SUBTRACT)}
_PRODUCTS = {one.value: one for one in (Arithmetic.MULTIPLY, Arithmetic.DIVIDE)}
_TEXT_OPERATORS = {one.value: one for one in TextOperator}
_FIELDS = {one.value: one for one in FieldName}
_ROCKETMQ_NAMES = {"TAGS": FieldName.TAG, "KEYS": FieldName.KEY}
"""Maps RocketMQ's reserved names to message fields.

If a message has a property with the same name, the property is used instead of the field.
"""
_CONDITION = (ValueKind.TRUTH, ValueKind.OPEN)
_NUMBER = (ValueKind.NUMBER, ValueKind.OPEN)
_TEXT = (ValueKind.TEXT, ValueKind.OPEN)


def parse_expression(text: str, *, with_body: bool = False) -> Expression:
    """Parse a filter expression. Raises only FilterSyntaxError.

    If `with_body` is true, names such as `body.order.id` refer to the JSON payload. In a
    subscription's filter they are property names.
    """
    return parse_basic(text, with_body=with_body) or _Parser(text, with_body, True).parse()


def parse_basic(text: str, *, with_body: bool = False) -> Expression | None:
    """Parse an expression. Return None if it is invalid, or needs the extended syntax."""
    try:
        return _Parser(text, with_body, False).parse()
    except FilterSyntaxError:
        return None


class _Parser:
    def __init__(self, text: str, with_body: bool, is_extended: bool) -> None:
        self._text = text
        self._is_extended = is_extended
        self._tokens = tokens_of(text, with_body=with_body, is_extended=is_extended)
        self._at = 0
        self._nodes = 0
        self._depth = 0

    def parse(self) -> Expression:
        start = self._peek()
        found = self._climb(_OR)
        self._check_kind(found, _CONDITION, start, "the filter")
        if self._peek().kind is not TokenKind.END:
            self._fail(f"expected AND, OR or the end, found {self._peek()}")
        if height_of(found) > MAX_DEPTH:
            self._fail(f"operators are nested more than {MAX_DEPTH} deep", start)
        return found

    # --- tokens

    def _peek(self) -> Token:
        return self._tokens[self._at]

    def _next(self) -> Token:
        token = self._tokens[self._at]
        if token.kind is not TokenKind.END:
            self._at += 1
        return token

    def _is(self, *texts: str) -> bool:
        token = self._peek()
        return token.kind in (TokenKind.KEYWORD, TokenKind.SIGN) and token.text in texts

    def _skip(self, text: str) -> bool:
        if self._is(text):
            self._at += 1
            return True
        return False

    def _expect(self, text: str) -> None:
        if not self._skip(text):
            self._fail(f"expected {text}, found {self._peek()}")

    def _fail(self, problem: str, token: Token | None = None) -> NoReturn:
        raise FilterSyntaxError(problem, self._text, (token or self._peek()).offset)

    def _check_kind(
        self, found: Expression, kinds: tuple[ValueKind, ...], token: Token, what: str
    ) -> None:
        kind = kind_of(found)
        if kind not in kinds:
            self._fail(f"{what} must be {kinds[0].value}, not {kind.value}", token)

    def _node[Node](self, node: Node, token: Token) -> Node:
        self._nodes += 1
        if self._nodes > MAX_NODES:
            self._fail(
                f"the filter is too large: more than {MAX_NODES} values and operators", token
            )
        return node

    # --- precedence

    def _climb(self, min_precedence: int) -> Expression:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            self._fail(f"the filter is nested more than {MAX_DEPTH} deep")
        start = self._peek()
        left = self._prefix()
        while (precedence := self._precedence()) >= min_precedence:
            left = self._infix(left, start, precedence)
        self._depth -= 1
        return left

    def _precedence(self) -> int:
        if self._is("OR"):
            return _OR
        if self._is("AND"):
            return _AND
        if self._is("IN", "LIKE", "BETWEEN", "IS", "NOT", *_COMPARISONS):
            return _COMPARE
        if self._text_operator(self._peek()) is not None:
            return _COMPARE
        if self._is(*_SUMS):
            return _SUM
        return _PRODUCT if self._is(*_PRODUCTS) else 0

    def _text_operator(self, token: Token) -> TextOperator | None:
        """These words are not keywords, so that they can also be the names of properties."""
        is_word = self._is_extended and token.kind is TokenKind.NAME and not token.quoted
        return _TEXT_OPERATORS.get(token.text.upper()) if is_word else None

    def _prefix(self) -> Expression:
        token = self._next()
        if token.kind is TokenKind.KEYWORD and token.text == "NOT":
            operand = self._climb(_NOT)
            self._check_kind(operand, _CONDITION, token, "the operand of NOT")
            return self._node(Not(operand), token)
        if token.kind is TokenKind.SIGN and token.text in "+-":
            operand = self._climb(_SIGN)
            self._check_kind(operand, _NUMBER, token, "the operand of a sign")
            return self._node(
                Negative(operand)
                if token.text == "-"
                else Calculate(Arithmetic.ADD, Literal(0), operand),
                token,
            )
        if token.kind is TokenKind.SIGN and token.text == "(":
            inside = self._climb(_OR)
            self._expect(")")
            return inside
        if token.kind is TokenKind.NAME:
            return self._name(token)
        if (
            self._is_extended
            and token.kind is TokenKind.KEYWORD
            and token.text in ("LIKE", "ESCAPE")
        ):
            written = self._text[token.offset : token.offset + len(token.text)]
            return self._node(Property(written), token)  # RocketMQ does not reserve these words
        if token.kind is TokenKind.BODY:
            return self._node(BodyValue(path_of(token)), token)
        return self._literal(token)

    def _name(self, token: Token) -> Property | Field:
        if token.quoted:
            return self._node(Property(token.text), token)
        field = _FIELDS.get(token.text)
        return self._node(
            Property(token.text, _ROCKETMQ_NAMES.get(token.text))
            if field is None
            else Field(field),
            token,
        )

    def _literal(self, token: Token) -> Literal | TruthLiteral:
        value: str | int | float
        if token.kind is TokenKind.TEXT:
            value = token.text
        elif token.kind is TokenKind.NUMBER:
            value = int(token.text) if token.text.isdigit() else float(token.text)
            if not math.isfinite(value):
                self._fail("the number is out of range", token)
        elif token.kind is TokenKind.KEYWORD and token.text in ("TRUE", "FALSE"):
            return self._node(TruthLiteral(token.text == "TRUE"), token)
        elif token.kind is TokenKind.KEYWORD and token.text == "NULL":
            self._fail("cannot compare with NULL; write IS NULL", token)
        else:
            self._fail(f"expected a property, a value or (, found {token}", token)
        return self._node(Literal(value), token)

    # --- operators

    def _infix(self, left: Expression, start: Token, precedence: int) -> Expression:
        token = self._peek()
        if precedence in (_OR, _AND):
            return self._chain(left, start, precedence)
        if precedence == _COMPARE:
            found = self._comparison(left, start)
            if self._precedence() == _COMPARE and not self._is_test_of_condition():
                self._fail("comparisons cannot be chained; join them with AND")
            return found
        self._next()
        right_start = self._peek()
        right = self._climb(precedence + 1)
        for operand, place in ((left, start), (right, right_start)):
            self._check_kind(operand, _NUMBER, place, "an arithmetic operand")
        signs = _SUMS if precedence == _SUM else _PRODUCTS
        return self._node(Calculate(signs[token.text], left, right), token)

    def _is_test_of_condition(self) -> bool:
        """Return whether `IS`, or a comparison with TRUE or FALSE, is next."""
        operand = self._tokens[self._at + 1]
        is_truth = operand.kind is TokenKind.KEYWORD and operand.text in ("TRUE", "FALSE")
        return self._is_extended and (self._is("IS") or (self._is("=", "<>") and is_truth))

    def _chain(self, first: Expression, start: Token, precedence: int) -> Expression:
        """Parse `a AND b AND c` (or the same with OR) as one node, so that long chains stay
        shallow.
        """
        word = "AND" if precedence == _AND else "OR"
        operands = [first]
        self._check_kind(first, _CONDITION, start, f"an operand of {word}")
        while self._is(word):
            token = self._next()
            place = self._peek()
            operand = self._climb(precedence + 1)
            self._check_kind(operand, _CONDITION, place, f"an operand of {word}")
            operands.append(self._node(operand, token))
        return And(tuple(operands)) if precedence == _AND else Or(tuple(operands))

    def _comparison(self, left: Expression, start: Token) -> Expression:
        token = self._next()
        if token.kind is TokenKind.SIGN:
            return self._compare(left, _COMPARISONS[token.text], token)
        if token.text == "IS":
            negated = self._skip("NOT")
            self._expect("NULL")
            is_condition = self._is_extended and kind_of(left) is ValueKind.TRUTH
            if not (is_condition or isinstance(left, Property | BodyValue | Field)):
                self._fail("IS NULL applies only to a property, a field or a condition", start)
            return self._negated(self._node(IsNull(left), token), negated)
        negated = token.text == "NOT"
        if negated:
            token = self._next()
        if (operator := self._text_operator(token)) is not None:
            self._check_kind(left, _TEXT, start, f"the left operand of {operator.value}")
            if (text := self._next()).kind is not TokenKind.TEXT:
                self._fail(f"expected a string in single quotes, found {text}", text)
            return self._node(HasText(operator, left, text.text, negated), token)
        match token.text if token.kind is TokenKind.KEYWORD else "":
            case "IN":
                return self._negated(self._in(left, token), negated)
            case "LIKE":
                return self._negated(self._like(left, start, token), negated)
            case "BETWEEN":
                return self._negated(self._between(left, token), negated)
        words = "IN, LIKE, BETWEEN, CONTAINS, STARTSWITH or ENDSWITH"
        self._fail(f"expected {words} after NOT, found {token}", token)

    def _negated(self, found: Expression, negated: bool) -> Expression:
        return Not(found) if negated else found

    def _compare(self, left: Expression, sign: Comparison, token: Token) -> Expression:
        right = self._climb(_SUM)
        self._check_comparable(left, right, token)
        truth = ValueKind.TRUTH in (kind_of(left), kind_of(right))
        if truth and sign not in (Comparison.EQUAL, Comparison.UNEQUAL):
            self._fail("TRUE and FALSE can only be compared with = and <>", token)
        return self._node(Compare(sign, left, right), token)

    def _check_comparable(self, left: Expression, right: Expression, token: Token) -> None:
        kinds = (kind_of(left), kind_of(right))
        if kinds[0] is not kinds[1] and ValueKind.OPEN not in kinds:
            self._fail(f"{kinds[0].value} cannot be compared with {kinds[1].value}", token)

    def _between(self, operand: Expression, token: Token) -> Expression:
        lowest = self._climb(_SUM)
        self._expect("AND")
        highest = self._climb(_SUM)
        for one, other in ((operand, lowest), (operand, highest), (lowest, highest)):
            self._check_comparable(one, other, token)
            if ValueKind.TRUTH in (kind_of(one), kind_of(other)):
                self._fail("BETWEEN cannot be used with TRUE and FALSE, which have no order", token)
        return self._node(Between(operand, lowest, highest), token)

    def _in(self, operand: Expression, token: Token) -> Expression:
        self._expect("(")
        options: list[Literal | TruthLiteral] = []
        while True:
            place = self._next()
            negative = place.kind is TokenKind.SIGN and place.text == "-"
            option = self._literal(self._next() if negative else place)
            if negative:
                if isinstance(option, TruthLiteral) or isinstance(option.value, str):
                    self._fail("the operand of a sign must be a number", place)
                option = Literal(-option.value)
            self._check_comparable(operand, option, place)
            options.append(option)
            if not self._skip(","):
                break
        self._expect(")")
        return self._node(In(operand, tuple(options)), token)

    def _like(self, operand: Expression, start: Token, token: Token) -> Expression:
        self._check_kind(operand, _TEXT, start, "the left operand of LIKE")
        pattern, escape = self._next(), ""
        if pattern.kind is not TokenKind.TEXT:
            self._fail(f"expected a pattern in single quotes, found {pattern}", pattern)
        if len(pattern.text) > MAX_PATTERN_CHARACTERS:
            self._fail(f"the pattern is longer than {MAX_PATTERN_CHARACTERS} characters", pattern)
        if self._skip("ESCAPE"):
            given = self._next()
            if given.kind is not TokenKind.TEXT or len(given.text) != 1:
                self._fail("ESCAPE requires one character in single quotes", given)
            escape = given.text
            self._check_escapes(pattern, escape)
        return self._node(Like(operand, pattern.text, escape), token)

    def _check_escapes(self, pattern: Token, escape: str) -> None:
        at = 0
        while (at := pattern.text.find(escape, at)) >= 0:
            if pattern.text[at + 1 : at + 2] not in ("%", "_", escape):
                self._fail(
                    f"the escape character {escape} must be followed by %, _ or itself", pattern
                )
            at += 2
