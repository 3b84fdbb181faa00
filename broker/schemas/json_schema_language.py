"""The type JSON_SCHEMA. Only references inside the document are followed, so nothing is fetched.

The comparison assumes that a producer writes only the properties that its schema declares. It
understands types, properties, items, enums, bounds and `anyOf`. Other keywords must not change.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final, Self
from urllib.parse import unquote

from jsonschema import Draft202012Validator, SchemaError, validators

from broker.schemas.language import Parsed, Steps, at_field

MAX_SCHEMAS: Final = 1_000
"""The maximum number of subschemas in a document. The library validates about 2,000 a second."""
_ANNOTATIONS: Final = frozenset(
    {"$comment", "$defs", "$id", "$schema", "default", "definitions", "deprecated", "description"}
    | {"examples", "id", "readOnly", "title", "writeOnly"}
)
_LOWER: Final = frozenset({"minimum", "minLength", "minItems", "minProperties"})
_UPPER: Final = frozenset({"maximum", "maxLength", "maxItems", "maxProperties"})
_UNDERSTOOD: Final = (
    _LOWER | _UPPER | {"type", "enum", "properties", "required", "additionalProperties", "items"}
)
_INTERFERING: Final = ("patternProperties", "prefixItems", "unevaluatedProperties")
"""Keywords that change the meaning of those in `_UNDERSTOOD`."""
Path = tuple[str, ...]


class JsonSchemaDefinition(Parsed):
    """A validated JSON Schema. The constructor raises ValueError for an invalid document."""

    def __init__(self, document: Any) -> None:
        self.document = document
        if sum(map(_cost, _values(document))) > MAX_SCHEMAS:
            raise ValueError(
                f"it has more than {MAX_SCHEMAS:,} subschemas, or long lists whose items are not"
                " all strings or all integers; simplify it"
            )
        try:
            draft = validators.validator_for(document, Draft202012Validator)
            draft.check_schema(document, format_checker=None)
        except SchemaError as error:
            raise ValueError(f"{error.json_path}: {error.message}") from None
        for one in _objects(document):
            if isinstance(reference := one.get("$ref"), str):
                self.target(reference)

    def target(self, reference: str) -> Any:
        """Return the subschema that a `$ref` names. Raises ValueError if there is none."""
        found = self.document
        if reference != "#" and not reference.startswith("#/"):
            raise ValueError(f"$ref {reference!r} does not start with '#/'; put it into $defs")
        try:
            for part in unquote(reference).split("/")[1:]:
                name = part.replace("~1", "/").replace("~0", "~")
                found = found[int(name) if isinstance(found, list) else name]
        except LookupError, TypeError, ValueError:
            found = None
        if not isinstance(found, dict | bool):
            raise ValueError(f"$ref {reference!r} names no schema")
        return found

    def why_unreadable(self, writer: Self, steps: Steps) -> str:
        return _Comparison(self, writer, steps).problem(self.document, writer.document, ())


def _values(value: Any) -> Iterator[Any]:
    pending = [value]
    while pending:
        yield (one := pending.pop())
        if isinstance(one, dict | list):
            pending += one.values() if isinstance(one, dict) else one


def _objects(value: Any) -> Iterator[dict[str, Any]]:
    return (one for one in _values(value) if isinstance(one, dict))


def _cost(value: Any) -> int:
    """Estimate the work of validating a value. The library compares unsortable items in pairs."""
    if isinstance(value, list) and {*map(type, value)} not in ({str}, {int}):
        return len(value) ** 2 // 200
    return isinstance(value, dict | bool)


def _rules(schema: Any) -> dict[str, Any]:
    if isinstance(schema, bool):
        return {} if schema else {"enum": []}
    return {key: value for key, value in schema.items() if key not in _ANNOTATIONS}


def _types(rules: dict[str, Any]) -> set[str]:
    given = rules.get("type", ["null", "boolean", "number", "string", "array", "object"])
    types = {given} if isinstance(given, str) else set(given)
    return types | {"integer"} if "number" in types else types


class _Comparison:
    def __init__(
        self, reader: JsonSchemaDefinition, writer: JsonSchemaDefinition, steps: Steps
    ) -> None:
        self._reader, self._writer, self._steps = reader, writer, steps
        self._open: set[tuple[int, int]] = set()

    def problem(self, reader: Any, writer: Any, path: Path) -> str:
        if (pair := (id(reader), id(writer))) in self._open:
            return ""  # a recursive type, which the outer call compares
        self._open.add(pair)
        try:
            return self._problem(reader, writer, path)
        finally:
            self._open.remove(pair)

    def _problem(self, reader: Any, writer: Any, path: Path) -> str:
        self._steps.take(1 + sum(len(one) for one in (reader, writer) if type(one) is dict) // 10)
        reads, writes = _rules(reader), _rules(writer)
        if not reads or writer is False:
            return ""
        if reads.keys() == {"$ref"}:
            return self.problem(self._reader.target(reads["$ref"]), writer, path)
        if writes.keys() == {"$ref"}:
            return self.problem(reader, self._writer.target(writes["$ref"]), path)
        if writes.keys() == {"anyOf"}:
            return next(filter(None, (self.problem(reader, w, path) for w in writes["anyOf"])), "")
        if reads.keys() == {"anyOf"}:
            problems = [self.problem(one, writer, path) for one in reads["anyOf"]]
            return problems[0] if all(problems) else ""
        if reader is False:
            return at_field(path, "is written, but the reader forbids it")
        if others := _types(writes) - _types(reads):
            return at_field(path, f"is written as {max(others)}, which the reader does not accept")
        has_tuples = any(isinstance(one.get("items"), list) for one in (reads, writes))
        interferes = has_tuples or any(key in reads or key in writes for key in _INTERFERING)
        for key in sorted(reads.keys() if interferes else reads.keys() - _UNDERSTOOD):
            if not self._is_same({key: reads[key]}, {key: writes.get(key)}):
                return at_field(path, f"changes {key!r}, and that change cannot be checked")
        if interferes:
            same = reads.keys() == writes.keys()
            return "" if same else at_field(path, "has a change that cannot be checked")
        return self._values_problem(reads, writes, path) or self._parts_problem(reads, writes, path)

    def _is_same(self, reads: Any, writes: Any) -> bool:
        """Return whether two values are equal, and so is everything that they refer to."""
        pending, seen = [(reads, writes)], set()
        while pending:
            one, other = pending.pop()
            self._steps.take(1 + len(text := json.dumps(one, sort_keys=True)) // 50)
            if text != json.dumps(other, sort_keys=True):
                return False
            for part in _objects(one):
                if "$dynamicRef" in part or "$recursiveRef" in part:
                    pending += [(self._reader.document, self._writer.document)] * ("#" not in seen)
                    seen.add("#")
                if isinstance(name := part.get("$ref"), str) and name not in seen:
                    seen.add(name)
                    pending.append((self._reader.target(name), self._writer.target(name)))
        return True

    def _values_problem(self, reads: Any, writes: Any, path: Path) -> str:
        if "enum" in reads:
            if "enum" not in writes:
                return at_field(path, "is read as an enum, but not written as one")
            self._steps.take((len(reads["enum"]) + len(writes["enum"])) // 2)
            if others := {*map(json.dumps, writes["enum"])} - {*map(json.dumps, reads["enum"])}:
                return at_field(path, f"may be {min(others)}, which the reader's enum lacks")
        for key in sorted(reads.keys() & (_LOWER | _UPPER)):
            sign = 1 if key in _LOWER else -1
            if key not in writes or sign * writes[key] < sign * reads[key]:
                return at_field(path, f"may violate the reader's {key} of {reads[key]}")
        return ""

    def _parts_problem(self, reads: Any, writes: Any, path: Path) -> str:
        parts = []
        if "array" in _types(writes):
            parts.append((reads.get("items", True), writes.get("items", True), path))
        if "object" in _types(writes):
            self._steps.take(len(reads.get("required", ())) + len(reads.get("properties", ())))
            if missing := set(reads.get("required", ())) - set(writes.get("required", ())):
                return at_field((*path, min(missing)), "is required, but not always written")
            read, written = reads.get("properties", {}), writes.get("properties", {})
            read_rest = reads.get("additionalProperties", True)
            written_rest = writes.get("additionalProperties", "properties" not in writes)
            parts += [
                (read.get(name, read_rest), written.get(name, written_rest), (*path, name))
                for name in {**read, **written}
            ]
            parts.append((read_rest, written_rest, (*path, "*")))
        return next(filter(None, (self.problem(*part) for part in parts)), "")
