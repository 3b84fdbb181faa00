"""Splits a filter expression into tokens."""

import re
from dataclasses import dataclass
from enum import Enum
from typing import override

from magnetar.errors import InvalidArgument

MAX_FILTER_CHARACTERS = 4_096
MAX_NUMBER_CHARACTERS = 40
SHOWN_CHARACTERS = 60
"""Number of characters shown on each side of a syntax error."""


class FilterSyntaxError(InvalidArgument):
    """The filter is invalid. `offset` counts from 0, `line` and `column` from 1."""

    def __init__(self, problem: str, text: str, offset: int) -> None:
        start = text.rfind("\n", 0, offset) + 1
        end = text.find("\n", offset)
        self.problem = problem
        self.offset = offset
        self.line = text.count("\n", 0, offset) + 1
        self.column = offset - start + 1
        first = max(start, offset - SHOWN_CHARACTERS)
        shown = text[first : min(len(text) if end < 0 else end, offset + SHOWN_CHARACTERS)]
        shown = "".join(one if one.isprintable() else " " for one in shown)
        super().__init__(
            f"filter, line {self.line}, column {self.column}: {problem}\n"
            f"    {shown}\n    {' ' * (offset - first)}^"
        )


class TokenKind(Enum):
    KEYWORD = "keyword"
    NAME = "name"
    BODY = "body"
    TEXT = "text"
    NUMBER = "number"
    SIGN = "sign"
    END = "end"


KEYWORDS = frozenset(
    ("AND", "OR", "NOT", "IN", "LIKE", "ESCAPE", "IS", "NULL", "BETWEEN", "TRUE", "FALSE")
)


@dataclass(frozen=True, slots=True)
class Token:
    """One token of a filter expression.

    In `text`, keywords are in upper case, and names and strings have no quotes. `quoted` is true
    for a name in double quotes. A quoted name always refers to a property, never to a message
    field.
    """

    kind: TokenKind
    text: str
    offset: int
    quoted: bool = False

    @override
    def __str__(self) -> str:
        return "the end" if self.kind is TokenKind.END else repr(self.text)


_PATTERN = re.compile(
    r"(?P<space>\s+)"
    r"|(?P<number>(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)"
    r"|(?P<name>[^\W\d][\w.$]*|\$[\w.$]*)"
    r"|(?P<text>'(?:[^']|'')*+')"
    r'|(?P<quoted>"(?:[^"]|"")*+")'
    r"|(?P<sign><>|<=|>=|[=<>+\-*/(),])"
)
_STEP = r'\.([\w$]+)|\."((?:[^"]|"")*+)"|\[([0-9]+)\]'
_PATTERN_WITH_BODY = re.compile(rf"(?P<body>body(?![\w$])(?:{_STEP})*+)|{_PATTERN.pattern}")
_EXTENSION = re.compile(r"--[^\n\r]*+[\n\r]|/\*.*?\*/|(?P<long>[0-9]{1,19})[lL](?!\w)", re.DOTALL)
"""A comment, or an integer with Java's suffix."""
_ADVICE = {
    "!": "unexpected '!'; write <> for not equal",
    "'": "unterminated string; close it with '",
    '"': 'unterminated name; close it with "',
    "&": "unexpected '&'; write AND",
    "|": "unexpected '|'; write OR",
    ";": "unexpected ';': a filter must be a single condition",
}


def tokens_of(text: str, *, with_body: bool = False, is_extended: bool = False) -> list[Token]:
    """Return the tokens of `text`, followed by END. Raises FilterSyntaxError.

    If `with_body` is true, `body` starts a path into the payload instead of a property name. If
    `is_extended` is true, comments are skipped, and an integer may end with `L`.
    """
    if len(text) > MAX_FILTER_CHARACTERS:
        raise FilterSyntaxError(
            f"the filter is too long: {len(text)} characters, the limit is {MAX_FILTER_CHARACTERS}",
            text,
            MAX_FILTER_CHARACTERS,
        )
    found: list[Token] = []
    at = 0
    while at < len(text):
        if is_extended and (match := _EXTENSION.match(text, at)):
            if match["long"]:
                found.append(Token(TokenKind.NUMBER, match["long"], at))
            at = match.end()
            continue
        match = (_PATTERN_WITH_BODY if with_body else _PATTERN).match(text, at)
        if match is None:
            advice = _ADVICE.get(text[at], f"unexpected character {text[at]!r}")
            raise FilterSyntaxError(advice, text, at)
        token = _token(match, text, at)
        if token is not None:
            found.append(token)
        at = match.end()
    found.append(Token(TokenKind.END, "", len(text)))
    return found


def _token(match: re.Match[str], text: str, at: int) -> Token | None:
    word = match.group()
    match match.lastgroup:
        case "space":
            return None
        case "number":
            if len(word) > MAX_NUMBER_CHARACTERS:
                raise FilterSyntaxError(
                    f"the number is longer than {MAX_NUMBER_CHARACTERS} characters", text, at
                )
            if match.end() < len(text) and (text[match.end()].isalnum()):
                raise FilterSyntaxError("unexpected letter after a number", text, match.end())
            return Token(TokenKind.NUMBER, word, at)
        case "body":
            if text[match.end() : match.end() + 1] in (".", "["):
                raise FilterSyntaxError(
                    'incomplete path; write body.name, body."any name" or body.list[0]',
                    text,
                    match.end(),
                )
            return Token(TokenKind.BODY, word, at)
        case "name":
            upper = word.upper()
            return (
                Token(TokenKind.KEYWORD, upper, at)
                if upper in KEYWORDS
                else Token(TokenKind.NAME, word, at)
            )
        case "text":
            return Token(TokenKind.TEXT, word[1:-1].replace("''", "'"), at)
        case "quoted":
            name = word[1:-1].replace('""', '"')
            if not name:
                raise FilterSyntaxError("a quoted name must not be empty", text, at)
            return Token(TokenKind.NAME, name, at, quoted=True)
    if word == "=" and text[at : at + 2] == "==":
        raise FilterSyntaxError("unexpected '=='; write = to test for equality", text, at)
    return Token(TokenKind.SIGN, word, at)


def path_of(token: Token) -> tuple[str, ...]:
    """Return the member names and array indexes in a BODY token."""
    return tuple("".join(step).replace('""', '"') for step in re.findall(_STEP, token.text))
