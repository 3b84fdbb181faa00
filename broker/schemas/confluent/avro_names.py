"""Gives an Avro schema one spelling, and defines in it the named types of its references."""

import json
from collections.abc import Iterable
from typing import Any, Final

from broker.schemas.language import parse_json

_PRIMITIVES: Final = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
_NAMED: Final = ("record", "error", "enum", "fixed")
_INNER: Final = {"array": "items", "map": "values"}


def resolved(document: Any, referenced: Iterable[Any] = ()) -> Any:
    """Return the schema with full names, and with each referenced type defined at its first use.

    Raises any exception for a malformed schema.
    """
    known: dict[str, Any] = {}
    for one in referenced:
        names = _Names({})
        names.type_of(one, "")
        known |= names.defined
    return _Names(known).type_of(document, "")


def portable(definition: str) -> str:
    """Rewrite what only Java parses: `{"type": NAME}`, and a late or repeated definition.

    Any other text is returned as it is, also an invalid one.
    """
    names = _Names({})
    try:
        names.type_of(document := parse_json(definition), "")
        if names.has_conflict or not names.unusual & names.defined.keys():
            return definition
        return json.dumps(_Names(names.defined).type_of(document, ""))
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        return definition


class _Names:
    def __init__(self, known: dict[str, Any]) -> None:
        self._known = known
        self.defined: dict[str, Any] = {}
        self.unusual: set[str] = set()
        """The names that were used in an object or while undefined, or were defined twice."""
        self.has_conflict = False

    def type_of(self, schema: Any, namespace: str) -> Any:
        if isinstance(schema, list):
            return [self.type_of(one, namespace) for one in schema]
        if isinstance(schema, str):
            return schema if schema in _PRIMITIVES else self._used(schema, namespace)
        if not isinstance(schema, dict) or "type" not in schema:
            raise ValueError("expected a name, a list, or an object with a type")
        kind = schema["type"]
        if kind in _NAMED:
            return self._definition(schema, namespace)
        if isinstance(kind, str) and (inner := _INNER.get(kind)):
            return {**schema, inner: self.type_of(schema[inner], namespace)}
        if kind in _PRIMITIVES and len(schema) > 1:
            return schema
        if isinstance(kind, str) and kind not in _PRIMITIVES:
            self.unusual.add(_full(kind, namespace))
        return self.type_of(kind, namespace)

    def _used(self, name: str, namespace: str) -> Any:
        for full in (_full(name, namespace), name):
            if full in self.defined:
                return full
            if full in self._known:
                return self._definition(self._known[full], "")
        self.unusual.add(_full(name, namespace))
        return name

    def _definition(self, schema: dict[str, Any], namespace: str) -> Any:
        name = _full(schema["name"], schema.get("namespace", namespace))
        if name in self.defined and name in self._known:  # two references contain it
            return name
        earlier = self.defined.get(name)
        namespace, _, short = name.rpartition(".")
        found = self.defined[name] = {**schema, "name": short, "namespace": namespace}
        if "fields" in schema:
            found["fields"] = [
                {**one, "type": self.type_of(one["type"], namespace)} for one in schema["fields"]
            ]
        if earlier is not None:
            self.unusual.add(name)
            self.has_conflict |= earlier != found
        return found


def _full(name: str, namespace: str | None) -> str:
    return f"{namespace}.{name}" if namespace and "." not in name else name
