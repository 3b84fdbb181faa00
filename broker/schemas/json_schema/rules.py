"""Translates JSON Schemas into rules. Equal rules are one object, even in different documents."""

import json
import re
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

from broker.schemas.language import Steps

NUMBERS: Final = frozenset({"integer", "number"})
"""Among the kinds of values, `number` stands for the numbers that are not integers."""
KINDS: Final = NUMBERS | {"null", "boolean", "string", "array", "object"}
SIZES: Final = {"Length": "string", "Items": "array", "Properties": "object"}
_FORMATS: Final = frozenset(
    {"date", "date-time", "duration", "email", "hostname", "idn-email", "idn-hostname", "ipv4"}
    | {"ipv6", "iri", "iri-reference", "json-pointer", "regex", "relative-json-pointer", "time"}
    | {"uri", "uri-reference", "uri-template", "uuid"}
)
_IN_EVERY_DRAFT: Final = frozenset(
    {"contentEncoding", "contentMediaType", "dependencies", "discriminator", "else", "then"}
    | {"exclusiveMaximum", "exclusiveMinimum"}
)
_SINCE_2019: Final = frozenset({"maxContains", "minContains"})
_CHARACTERS_PER_STEP: Final = 30
_REFERENCE: Final = re.compile(r'"\$(ref|recursiveRef|dynamicRef)"')


class Document(Protocol):
    """A valid JSON Schema, with the validator class of its draft."""

    document: Any
    draft: Any

    def target(self, reference: str) -> Any:
        """Return the subschema that a `$ref` names."""


@dataclass(frozen=True, slots=True, eq=False)
class Constraint:
    """One constraint. Values whose kind is not among `kinds` satisfy it."""

    keyword: str
    value: Any
    kinds: frozenset[str]


type Schema = tuple[Constraint, ...]
"""Rules that must all hold."""


class Members(NamedTuple):
    """The value of the rule `properties`. `rest` is None if the schema does not mention it."""

    named: tuple[tuple[str, Schema], ...] | None
    patterns: tuple[tuple[str, Schema], ...]
    rest: Schema | None


class Rules:
    """The rules of one comparison."""

    def __init__(self, steps: Steps) -> None:
        self.steps = steps
        self.targets: dict[Hashable, Schema] = {}
        self._known: dict[tuple[str, Hashable], Constraint] = {}
        self.nothing: Schema = (self.rule("type", frozenset()),)

    def rule(self, keyword: str, value: Hashable, kinds: Iterable[str] = KINDS) -> Constraint:
        """Return the one object for a rule."""
        if (found := self._known.get((keyword, value))) is None:
            found = self._known[keyword, value] = Constraint(keyword, value, frozenset(kinds))
        return found

    def none_of(self, *schemas: Schema) -> Constraint:
        """Return the rule that a value fits none of the schemas."""
        return self.rule("not", schemas)

    def one_value(self, value: Any) -> Constraint:
        """Return the rule that allows only this value."""
        return self.rule("enum", frozenset({canonical(value)}))

    def translate(self, reader: Document, writer: Document) -> tuple[Schema, Schema]:
        """Return the rules of two documents. They share a reference if it means the same."""
        reads, writes = (_Translation(self, one, set()) for one in (reader, writer))
        changed = {
            name
            for name in reads.targets.keys() | writes.targets.keys()
            if reads.targets.get(name) != writes.targets.get(name)
        }
        pending = list(changed)
        while pending:
            users = reads.users[pending.pop()] - changed
            changed |= users
            pending += users
        if any(reads.users[name] for name in changed):
            reads, writes = (_Translation(self, one, changed) for one in (reader, writer))
        for one in (reads, writes):
            self.targets |= {one.key(name): target for name, target in one.targets.items()}
        return reads.targets["#"], writes.targets["#"]

    def flat(self, schema: Iterable[Constraint]) -> Schema:
        """Return the rules together with those that they refer to."""
        found = list(dict.fromkeys(schema))
        seen = set(found)
        for rule in found:
            if rule.keyword == "$ref":
                more = [one for one in self.targets[rule.value] if one not in seen]
                seen.update(more)
                found += more
        self.steps.take(len(found) // 5)
        return tuple(found)


def canonical(value: Any) -> str:
    """Return a JSON text that is the same for equal values, such as 1 and 1.0."""
    return json.dumps(_with_integers(value), sort_keys=True)


def _with_integers(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_integers(one) for key, one in value.items()}
    if isinstance(value, list):
        return [_with_integers(one) for one in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


class _Translation:
    """The rules of one document. References in `private` are not shared with the other."""

    def __init__(self, rules: Rules, source: Document, private: set[str]) -> None:
        self._rules, self._rule, self._source, self._private = rules, rules.rule, source, private
        self._keywords = source.draft.VALIDATORS.keys() | _IN_EVERY_DRAFT
        if "dependentRequired" in self._keywords:
            self._keywords |= _SINCE_2019
        self.targets: dict[str, Schema] = {}
        self.users: defaultdict[str, set[str]] = defaultdict(set)
        self._pending = ["#"]
        while self._pending:
            self._current = name = self._pending.pop()
            if name not in self.targets:
                self.targets[name] = self._target(name)

    def _target(self, name: str) -> Schema:
        given = self._source.target(name)
        try:
            return self._schema(given)
        except TypeError, AttributeError:  # a draft validates nothing below an unknown keyword
            text = self._text(given)
            whole = self._text(self._source.document) if _REFERENCE.search(text) else ""
            return (self._rule("unknown", (name, text, whole)),)

    def _text(self, value: Any) -> str:
        text = canonical(value)
        self._rules.steps.take(len(text) // _CHARACTERS_PER_STEP)
        return text

    def key(self, reference: str) -> Hashable:
        return (reference, id(self)) if reference in self._private else reference

    def _schema(self, given: Any) -> Schema:
        if isinstance(given, bool):
            return () if given else self._rules.nothing
        self._rules.steps.take()
        if "$ref" in given and "dependentRequired" not in self._keywords:
            given = {"$ref": given["$ref"]}  # up to draft 7, its siblings have no effect
        given = {key: value for key, value in given.items() if key in self._keywords}
        beside = tuple(self._combinations(given))
        parts = (self._values(given), self._bounds(given), self._object(given), self._array(given))
        found = (*(rule for part in parts for rule in part), *beside)
        return tuple(dict.fromkeys((*found, *self._unevaluated(given, found))))

    def _values(self, given: dict[str, Any]) -> Iterator[Constraint]:
        if (kinds := given.get("type", "any")) != "any":
            kinds = frozenset([kinds] if isinstance(kinds, str) else kinds)
            yield self._rule("type", kinds | NUMBERS if "number" in kinds else kinds)
        if "enum" in given:
            self._rules.steps.take(len(given["enum"]) // 10)
            yield self._rule("enum", frozenset(map(self._text, given["enum"])))
        if "const" in given:
            yield self._rule("enum", frozenset({self._text(given["const"])}))
        for key in ("pattern", "contentEncoding", "contentMediaType"):
            if key in given:
                yield self._rule(key, given[key], ["string"])
        if given.get("format") in _FORMATS:
            yield self._rule("format", given["format"], ["string"])

    def _bounds(self, given: dict[str, Any]) -> Iterator[Constraint]:
        for key in ("minimum", "maximum"):
            exclusive = given.get(f"exclusive{key.title()}", False)
            if key in given:
                yield self._rule(key, (given[key], exclusive is True), NUMBERS)
            if not isinstance(exclusive, bool):
                yield self._rule(key, (exclusive, True), NUMBERS)
        for size, kind in SIZES.items():
            for key in (f"min{size}", f"max{size}"):
                if key in given:
                    yield self._rule(key, (given[key], False), [kind])
        if step := given.get("multipleOf", given.get("divisibleBy")):
            yield self._rule("multipleOf", step, NUMBERS)

    def _object(self, given: dict[str, Any]) -> Iterator[Constraint]:
        named = given.get("properties", {})
        required = set(given.get("required", ()))
        self._rules.steps.take(len(required) // 50)
        if "extends" in self._keywords:  # draft 3 has `required` in the property
            required = {name for name, one in named.items() if one.get("required")}
        # As in Confluent's registry, a reader does not need a property that has a default.
        written = {n for n in required if isinstance(named.get(n), dict) and "default" in named[n]}
        if required := required - written:
            yield self._rule("required", frozenset(required), ["object"])
        tag = given.get("discriminator")
        if isinstance(tag, dict) and isinstance(tag.get("propertyName"), str):
            written.add(tag["propertyName"])
        if written:
            yield self._rule("written", frozenset(written), ["object"])
        if given.keys() & {"properties", "patternProperties", "additionalProperties"}:
            rest = given.get("additionalProperties")
            members = Members(
                self._each(named) if "properties" in given else None,
                self._each(given.get("patternProperties", {})),
                None if rest is None else self._schema(rest),
            )
            yield self._rule("properties", members, ["object"])
        if "propertyNames" in given:
            yield self._rule("propertyNames", self._schema(given["propertyNames"]), ["object"])

    def _each(self, schemas: dict[str, Any]) -> tuple[tuple[str, Schema], ...]:
        return tuple((name, self._schema(schemas[name])) for name in sorted(schemas))

    def _array(self, given: dict[str, Any]) -> Iterator[Constraint]:
        first, rest = given.get("prefixItems", ()), given.get("items")
        if isinstance(rest, list):
            first, rest = rest, given.get("additionalItems")
        if first or rest is not None:
            items = tuple(map(self._schema, first)), None if rest is None else self._schema(rest)
            yield self._rule("items", items, ["array"])
        if given.get("uniqueItems"):
            yield self._rule("uniqueItems", True, ["array"])
        if "contains" in given:
            counts = given.get("minContains", 1), given.get("maxContains")
            yield self._rule("contains", (self._schema(given["contains"]), *counts), ["array"])

    def _combinations(self, given: dict[str, Any]) -> Iterator[Constraint]:
        for name in (given[key] for key in ("$ref", "$recursiveRef") if key in given):
            self._pending.append(name)
            self.users[name].add(self._current)
            yield self._rule("$ref", self.key(name))
        for one in given.get("allOf", ()):
            yield from self._schema(one)
        if "anyOf" in given:
            yield self._rule("anyOf", tuple(map(self._schema, given["anyOf"])))
        if "oneOf" in given:
            yield self._one_of([self._schema(one) for one in given["oneOf"]])
        if "not" in given:
            yield self._rules.none_of(self._schema(given["not"]))
        if "if" in given:
            parts = (self._schema(given.get(key, True)) for key in ("if", "then", "else"))
            yield self._rule("if", tuple(parts))
        for key in ("dependencies", "dependentRequired", "dependentSchemas"):
            for name, then in given.get(key, {}).items():
                present = self._schema({"type": "object", "required": [name]})
                needed = self._schema({"required": then} if isinstance(then, list) else then)
                yield self._rule("if", (present, needed, ()))
        for key in ("$dynamicRef", "disallow", "extends"):
            if key in given:  # the meaning may depend on any part of the document
                self._rules.steps.take(len(text := canonical(self._source.document)) // 200)
                yield self._rule("unknown", (key, canonical(given[key]), text))

    def _one_of(self, branches: list[Schema]) -> Constraint:
        self._rules.steps.take(len(branches) ** 2 // 200)
        alone = (
            (*one, self._rules.none_of(*branches[:index], *branches[index + 1 :]))
            for index, one in enumerate(branches)
        )
        return self._rule("anyOf", tuple(alone))

    def _unevaluated(self, given: dict[str, Any], beside: Schema) -> Iterator[Constraint]:
        for key, kind in (("unevaluatedProperties", "object"), ("unevaluatedItems", "array")):
            if key in given:
                yield self._rule(key, (beside, self._schema(given[key])), [kind])
