"""What a writer may write. Each answer may include too many values, but leaves none out."""

import json
import math
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any, Final

from broker.schemas.json_schema import scalars
from broker.schemas.json_schema.rules import KINDS, Constraint, Members, Rules, Schema
from broker.schemas.json_schema.scalars import LOWER, UNLIMITED, UPPER, Limit, strictness

ANY_NAME: Final = None
"""Among the names that rules mention, it stands for all properties and items."""


class Writers:
    """Creates one `Written` for each set of rules, so that results can be kept by identity."""

    def __init__(self, rules: Rules) -> None:
        self.rules, self.checker = rules, scalars.Checker(rules.steps)
        self._known: dict[tuple[Schema, frozenset[Constraint], bool], Written] = {}
        self._mentions: dict[Constraint, frozenset[str | None]] = {}
        self._names: dict[Constraint, dict[str, Schema]] = {}

    def of(
        self,
        schema: Iterable[Constraint],
        is_tidy: bool,
        decided: frozenset[Constraint] = frozenset(),
    ) -> Written:
        """Return the values that satisfy a schema."""
        if (key := (tuple(schema), decided, is_tidy)) not in self._known:
            self.rules.steps.take()
            self._known[key] = Written(self, self.rules.flat(key[0]), decided, is_tidy)
        return self._known[key]

    def named(self, rule: Constraint) -> dict[str, Schema]:
        """Return the properties that a rule `properties` declares."""
        if rule not in self._names:
            self._names[rule] = dict(rule.value.named or ())
        return self._names[rule]

    def member(self, rule: Constraint, name: str, if_unsure: bool) -> list[Schema]:
        """Return the schemas that a rule `properties` applies to a property."""
        members: Members = rule.value
        tried = [(self.checker.matches(pattern, name), one) for pattern, one in members.patterns]
        found = [one for hit, one in tried if hit or (hit is None and if_unsure)]
        if name in (named := self.named(rule)):
            return [named[name], *found]
        is_other = not any(hit or (hit is None and not if_unsure) for hit, _ in tried)
        return [*found, members.rest] if is_other and members.rest is not None else found

    def branches(self, choice: Constraint) -> tuple[Schema, ...]:
        """Return the alternatives of a rule `anyOf` or `if`."""
        if choice.keyword == "anyOf":
            return tuple(choice.value)
        condition, then, otherwise = choice.value
        return (*condition, *then), (self.rules.none_of(condition), *otherwise)

    def mentions(self, rule: Constraint) -> frozenset[str | None]:
        """Return the names of the properties that a rule or its branches may declare."""
        if rule not in self._mentions:
            found: set[str | None] = set()
            pending, seen = [rule], {rule}
            while pending:
                self.rules.steps.take()
                found.update(self._own_names(one := pending.pop()))
                if one.keyword in ("anyOf", "if"):
                    inner = self.rules.flat(part for branch in one.value for part in branch)
                    pending += [part for part in inner if part not in seen]
                    seen.update(inner)
            self._mentions[rule] = frozenset(found)
        return self._mentions[rule]

    def _own_names(self, rule: Constraint) -> Iterable[str | None]:
        match rule.keyword:
            case "required" | "written":
                return frozenset(rule.value)
            case "properties":
                is_open = rule.value.patterns or rule.value.rest not in (None, self.rules.nothing)
                return [*self.named(rule), *[ANY_NAME] * bool(is_open)]
            case "unevaluatedProperties":
                return [ANY_NAME] * (rule.value[1] != self.rules.nothing)
        return [ANY_NAME] * (rule.keyword in ("items", "contains", "unevaluatedItems", "unknown"))


class Written:
    """The values that satisfy some rules.

    A tidy writer adds no property to those that its schema declares. The branches of `choices`
    are not looked into until `split` has made one `Written` of each.
    """

    def __init__(
        self, writers: Writers, rules: Schema, decided: frozenset[Constraint], is_tidy: bool
    ) -> None:
        self._writers, self._decided, self._steps = writers, decided, writers.rules.steps
        self.rules, self.is_tidy = rules, is_tidy
        self._by_keyword: dict[str, list[Constraint]] = {}
        for rule in rules:
            self._by_keyword.setdefault(rule.keyword, []).append(rule)
        self.choices = [one for one in self.all("anyOf", "if") if one not in decided]
        self.known = frozenset(rules)
        self._properties: dict[str, Written] = {}

    def all(self, *keywords: str) -> list[Constraint]:
        """Return the rules with these keywords."""
        return [rule for keyword in keywords for rule in self._by_keyword.get(keyword, ())]

    def narrowed(self, *rules: Constraint) -> Written:
        """Return the values that also satisfy `rules`."""
        return self._writers.of((*self.rules, *rules), self.is_tidy, self._decided)

    def fitting(self, schema: Schema) -> Written:
        """Return the values that also fit a schema of the reader, which declares nothing."""
        return self._writers.of((*self.rules, *schema), False, self._decided)

    def split(self, choice: Constraint) -> Iterator[Written]:
        """Return the values of each branch of one of `choices`."""
        decided = self._decided | {choice}
        for branch in self._writers.branches(choice):
            yield self._writers.of((*self.rules, *branch), self.is_tidy, decided)

    def cases(self) -> list[Written]:
        """Return the values by kind, or else one by one, or nothing if they cannot be divided."""
        rule = self._writers.rules.rule
        if len(self.kinds) > 1:
            return [self.narrowed(rule("type", frozenset({one}))) for one in sorted(self.kinds)]
        if self.values is not None and len(self.values) > 1:
            return [self.narrowed(rule("enum", frozenset({one}))) for one in self.values]
        return []

    @cached_property
    def excluded(self) -> dict[Schema, None]:
        """The schemas that no value fits."""
        found = dict.fromkeys(one for rule in self.all("not") for one in rule.value)
        self._steps.take(len(found) // 50)
        return found

    @cached_property
    def _typed(self) -> frozenset[str]:
        kinds = KINDS.intersection(*(rule.value for rule in self.all("type")))
        if () in self.excluded:
            return frozenset()
        return kinds.difference(*self._excluded_by("type"))

    def _excluded_by(self, keyword: str) -> list[frozenset[str]]:
        return [
            one[0].value for one in self.excluded if len(one) == 1 and one[0].keyword == keyword
        ]

    @cached_property
    def values(self) -> dict[str, Any] | None:
        """The values by their canonical text, if the rules list them."""
        lists = sorted((rule.value for rule in self.all("enum")), key=len)
        if not lists and self._typed <= {"null", "boolean"}:
            lists = [frozenset({"null", "true", "false"})]
        if not lists:
            return None
        checks = self.all(*LOWER, *UPPER, "multipleOf", "pattern")
        texts = sorted(lists[0].intersection(*lists[1:]).difference(*self._excluded_by("enum")))
        self._steps.take(len(lists[0]) // 5 + sum(map(len, texts)) // 100)
        return {
            text: value
            for text in texts
            if scalars.kind_of(value := json.loads(text)) in self._typed
            and all(self._writers.checker.satisfies(value, rule) is not False for rule in checks)
        }

    @cached_property
    def kinds(self) -> frozenset[str]:
        """The kinds of the values."""
        if self.values is not None:
            return frozenset(map(scalars.kind_of, self.values.values()))
        is_multiple = self._writers.checker.is_multiple
        is_whole = any(is_multiple(rule.value, 1) for rule in self.all("multipleOf"))
        return self._typed - {"number"} if is_whole else self._typed

    def limit(self, keyword: str) -> Limit:
        """Return the strictest limit that is known for a keyword in `LOWER` or `UPPER`."""
        limits = [UNLIMITED, *map(scalars.limit_of, self.all(keyword))]
        if keyword in LOWER - {"minimum"}:
            limits.append((-len(self.required) if keyword == "minProperties" else 0, False))
        elif keyword == "maxProperties" and not self.others():
            limits.append((sum(bool(self.property(one).kinds) for one in self.names), False))
        elif keyword == "maxItems" and not self.item(self.tuple_length).kinds:
            limits.append((self.tuple_length, False))
        bound, is_exclusive = min(limits, key=strictness)
        if "number" in self.kinds or abs(bound) == math.inf:
            return bound, is_exclusive
        return math.ceil(bound) - 1 if is_exclusive else math.floor(bound), False

    @cached_property
    def required(self) -> frozenset[str]:
        """The properties that every object has."""
        rules = self.all("required", "written") if self.is_tidy else self.all("required")
        found = frozenset[str]().union(*(rule.value for rule in rules))
        self._steps.take(len(found) // 20)
        return found

    @cached_property
    def _undecided(self) -> frozenset[str | None]:
        rules = (*self.choices, *self.all("unevaluatedProperties", "unknown"))
        self._steps.take(sum(len(self._writers.mentions(rule)) for rule in rules) // 20)
        return frozenset[str | None]().union(*map(self._writers.mentions, rules))

    @cached_property
    def names(self) -> dict[str, None]:
        """The properties that the rules name, in order."""
        found = {name for rule in self.all("properties") for name in self._writers.named(rule)}
        found |= {name for name in self._undecided | self.required if name is not None}
        self._steps.take(len(found) // 10)
        return dict.fromkeys(sorted(found))

    @cached_property
    def _has_only_declared(self) -> bool:
        members = [rule.value for rule in self.all("properties")]
        return (
            self.is_tidy
            and ANY_NAME not in self._undecided
            and any(one.named is not None for one in members)
            and all(one.rest is None for one in members)
        )

    def _part(self, schemas: Iterable[Schema], name: str | None = ANY_NAME) -> Written:
        # A branch that is not looked into may declare more inside the part.
        is_tidy = self.is_tidy and self._undecided.isdisjoint((name, ANY_NAME))
        return self._writers.of((rule for one in schemas for rule in one), is_tidy)

    def property(self, name: str) -> Written:
        """Return the values of a property."""
        if name not in self._properties:
            rules, member = self.all("properties"), self._writers.member
            self._steps.take(len(rules) // 5)
            schemas = [one for rule in rules for one in member(rule, name, False)]
            if (
                self._has_only_declared
                and name not in self.names
                and not any(member(rule, name, True) for rule in rules)
            ):
                schemas = [self._writers.rules.nothing]
            self._properties[name] = self._part(schemas, name)
        return self._properties[name]

    def others(self) -> dict[str | None, Written]:
        """Return the values of the properties beyond `names`, by pattern, or None for the rest."""
        members: list[Members] = [rule.value for rule in self.all("properties")]
        self._steps.take(sum(1 + len(one.patterns) for one in members))
        found: dict[str | None, Written] = {
            pattern: self._part([schema]) for one in members for pattern, schema in one.patterns
        }
        if not self._has_only_declared:
            found[None] = self._part(one.rest or () for one in members)
        return {pattern: values for pattern, values in found.items() if values.kinds}

    @cached_property
    def tuple_length(self) -> int:
        """The number of leading items that have a schema of their own."""
        return max((len(rule.value[0]) for rule in self.all("items")), default=0)

    def item(self, index: int) -> Written:
        """Return the values of an array's item."""
        self._steps.take(len(rules := self.all("items")) // 5)
        schemas = [item_of(rule, index) for rule in rules]
        for rule in self.all("unevaluatedItems"):
            beside, rest = rule.value
            if (start := first_unevaluated(beside)) is not None and index >= start:
                schemas.append(rest)
        return self._part(schemas)

    @cached_property
    def tags(self) -> dict[str | None, frozenset[str]]:
        """The listed values (at None) and those of each required property."""
        if self.values is not None:
            return {None: frozenset(self.values)}
        if self.kinds != {"object"}:
            return {}
        listed = {name: self.property(name).values for name in sorted(self.required)}
        return {name: frozenset(values) for name, values in listed.items() if values is not None}


def item_of(rule: Constraint, index: int) -> Schema:
    """Return the schema that a rule `items` applies to an item."""
    first, rest = rule.value
    return tuple(first[index] if index < len(first) else rest or ())


def first_unevaluated(beside: Schema) -> float | None:
    """Return the index from which `unevaluatedItems` applies, or None if that varies."""
    if any(rule.keyword in ("$ref", "anyOf", "if", "contains", "unknown") for rule in beside):
        return None
    if any(rule.keyword == "unevaluatedItems" for rule in beside):
        return math.inf
    tuples = [rule.value for rule in beside if rule.keyword == "items"]
    return max((len(first) if rest is None else math.inf for first, rest in tuples), default=0)
