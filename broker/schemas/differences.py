"""Compares two versions of a schema for people: by field, and by line."""

from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from typing import Final

from broker.schemas.fields import WHOLE, fields_of
from magnetar.admin.schema_values import FieldChange
from magnetar.schema_info import SchemaInfo

CONTEXT_LINES: Final = 3
MAX_COMPARED_LINES: Final = 1_500
"""A longer range between the first and the last change is shown as replaced, to bound the work."""
GAP: Final = "@@"


def changed_fields(old: SchemaInfo, new: SchemaInfo) -> Iterator[FieldChange]:
    """Yield the added and changed fields in their new order, and then the removed ones."""
    before, after = (
        {_encodable(path): _encodable(text) for path, text in fields_of(one).items()}
        for one in (old, new)
    )
    if old.type != new.type:
        before[WHOLE], after[WHOLE] = old.type, new.type
    for path, description in after.items():
        if path not in before:
            yield FieldChange(path, "added", "", description)
        elif before[path] != description:
            yield FieldChange(path, "changed", before[path], description)
    yield from (FieldChange(x, "removed", one, "") for x, one in before.items() if x not in after)


def changed_lines(old: str, new: str) -> Iterator[str]:
    """Yield the changed lines after `-` or `+`, some around them after a space, and `GAP`."""
    lines = [*_marked(_encodable(old).splitlines(), _encodable(new).splitlines())]
    shown = {
        near
        for number, line in enumerate(lines)
        if line[0] != " "
        for near in range(number - CONTEXT_LINES, number + CONTEXT_LINES + 1)
    }
    for number, line in enumerate(lines if shown else ()):
        if number in shown:
            yield line
        elif number == 0 or number - 1 in shown:
            yield GAP


def _encodable(text: str) -> str:
    """Escape the lone surrogates that JSON can have, and a response cannot."""
    return text.encode(errors="backslashreplace").decode()


def _marked(old: Sequence[str], new: Sequence[str]) -> Iterator[str]:
    start = _equal_lines(old, new)
    end = _equal_lines(old[start:][::-1], new[start:][::-1])
    before, after = old[start : len(old) - end], new[start : len(new) - end]
    yield from (f" {line}" for line in old[:start])
    steps: Sequence[tuple[str, int, int, int, int]] = [("replace", 0, len(before), 0, len(after))]
    if max(len(before), len(after)) <= MAX_COMPARED_LINES:
        steps = SequenceMatcher(None, before, after).get_opcodes()
    for kind, old_from, old_to, new_from, new_to in steps:
        yield from (f"{' ' if kind == 'equal' else '-'}{x}" for x in before[old_from:old_to])
        if kind != "equal":
            yield from (f"+{line}" for line in after[new_from:new_to])
    yield from (f" {line}" for line in old[len(old) - end :])


def _equal_lines(old: Sequence[str], new: Sequence[str]) -> int:
    pairs = enumerate(zip(old, new, strict=False))
    return next((number for number, (x, y) in pairs if x != y), min(len(old), len(new)))
