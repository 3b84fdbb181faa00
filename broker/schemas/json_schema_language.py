"""The type JSON_SCHEMA. Only references inside the document are followed, so none is fetched."""

from collections.abc import Iterator
from typing import Any, Final, Self, override
from urllib.parse import unquote

from jsonschema import Draft202012Validator, SchemaError, validators

from broker.schemas.json_schema.comparison import why_unreadable
from broker.schemas.language import Parsed, Steps

MAX_SCHEMAS: Final = 1_000
"""The maximum number of subschemas in a document. The library validates about 2,000 a second."""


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
            self.draft = validators.validator_for(document, Draft202012Validator)
            self.draft.check_schema(document, format_checker=None)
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

    @override
    def why_unreadable(self, writer: Self, steps: Steps) -> str:
        return why_unreadable(self, writer, steps)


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
