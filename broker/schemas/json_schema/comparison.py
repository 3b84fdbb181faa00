"""Proves that the values of a writer satisfy the rules of a reader.

What cannot be proved is a problem. If a rule does not hold for all values at once, it is tried for
each of the writer's branches, so branches that have no bearing on it are not multiplied out.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from broker.schemas.json_schema import scalars
from broker.schemas.json_schema.rules import Constraint, Document, Members, Rules, Schema
from broker.schemas.json_schema.scalars import LOWER, UPPER, strictness
from broker.schemas.json_schema.written import Writers, Written, first_unevaluated, item_of
from broker.schemas.language import Steps, at_field
from magnetar.abridge import quoted

_COMBINING: Final = frozenset({"anyOf", "if", "not"})


class Problem(NamedTuple):
    """Why a value may not be read. Of the problems of several branches, the deepest is shown."""

    text: str
    path: tuple[str, ...] = ()
    is_of_type: bool = False


_OVERLAP: Final = Problem(
    "may fit a second branch of the reader's oneOf, or what its `not` forbids"
)
_CIRCULAR: Final = Problem("has a schema that refers only to itself")


def why_unreadable(reader: Document, writer: Document, steps: Steps) -> str:
    """Return why `reader` may refuse a value of `writer`, or "". Raises TooComplex."""
    rules = Rules(steps)
    reads, writes = rules.translate(reader, writer)
    writers = Writers(rules)
    problem = _Comparison(writers).problem(reads, writers.of(writes, is_tidy=True))
    return at_field(problem.path, problem.text) if problem else ""


def _first(problems: Iterable[Problem | None]) -> Problem | None:
    return next(filter(None, problems), None)


def _unchecked(keyword: str) -> Problem:
    return Problem(f"changes {keyword!r}, and that change cannot be checked")


class _Comparison:
    """A strict comparison lets no default stand in for a required property.

    It proves what speaks for a reader if the values do fit, such as the condition of an `else`.
    """

    def __init__(self, writers: Writers, is_strict: bool = False) -> None:
        self._strict: _Comparison = self if is_strict else _Comparison(writers, is_strict=True)
        self._writers, self._rules, self._steps = writers, writers.rules, writers.rules.steps
        self._satisfies = writers.checker.satisfies
        self._depth = 0
        self._open: dict[tuple[Constraint, Written], int] = {}
        self._assumed: set[tuple[Constraint, Written]] = set()
        self._proved: dict[tuple[Constraint, Written], None] = {}
        self._failed: dict[tuple[Constraint, Written], Problem] = {}
        self._checks: dict[str, Callable[[Constraint, Written], Problem | None]] = {
            "type": self._type,
            "enum": self._enum,
            "anyOf": self._any_of,
            "if": self._condition,
            "not": self._none_of,
            "required": self._required,
            "written": self._required if is_strict else lambda _rule, _written: None,
            "properties": self._properties,
            "propertyNames": self._property_names,
            "unevaluatedProperties": self._unevaluated_properties,
            "items": self._items,
            "contains": self._contains,
            "unevaluatedItems": self._unevaluated_items,
        }

    def problem(self, schema: Schema, written: Written) -> Problem | None:
        if written.known.issuperset(schema):
            return None
        for rule in self._rules.flat(schema):
            applies = rule.keyword != "$ref" and not rule.kinds.isdisjoint(written.kinds)
            if applies and rule not in written.known and (found := self._once(rule, written)):
                return found
        return None

    def _inside(self, name: str, schema: Schema, written: Written) -> Problem | None:
        self._depth += 1
        found = self.problem(schema, written)
        self._depth -= 1
        return found and found._replace(path=(name, *found.path))

    def _once(self, rule: Constraint, written: Written) -> Problem | None:
        self._steps.take()
        if (pair := (rule, written)) in self._proved or pair in self._failed:
            return self._failed.get(pair)
        if pair in self._open:
            # A recursive type may assume its own result, but only for a part of the value.
            self._assumed.add(pair)
            return _CIRCULAR if self._open[pair] == self._depth else None
        self._open[pair], proved = self._depth, len(self._proved)
        found = self._whole(rule, written)
        if found:
            found = self._divided(rule, written, found)
        del self._open[pair]
        if not found:
            self._proved[pair] = None
            return None
        while pair in self._assumed and len(self._proved) > proved:
            self._proved.popitem()
        self._failed[pair] = found
        return found

    def _divided(self, rule: Constraint, written: Written, problem: Problem) -> Problem | None:
        parts: Iterable[Written] = ()
        if written.choices:
            parts = written.split(self._closest_choice(rule, written, problem))
        elif rule.keyword not in _COMBINING or not (parts := written.cases()):
            return problem
        for part in parts:
            if all(part.tags.values()) and (found := self.problem((rule,), part)):
                return found
        return None

    def _closest_choice(self, rule: Constraint, written: Written, problem: Problem) -> Constraint:
        if len(written.choices) == 1:
            return written.choices[0]
        self._steps.take(len(written.choices) // 5)
        wanted, field = self._writers.mentions(rule), problem.path[:1]

        def distance(choice: Constraint) -> tuple[bool, bool, int]:
            names = self._writers.mentions(choice)
            is_twin = rule.keyword == choice.keyword == "if" and rule.value[0] == choice.value[0]
            return not is_twin, names.isdisjoint(field), len(names ^ wanted)

        return min(written.choices, key=distance)

    def _whole(self, rule: Constraint, written: Written) -> Problem | None:
        if (check := self._checks.get(rule.keyword)) is None:
            return None if self._is_implied(rule, written) else _violation(rule)
        if written.values is None or len(rule.kinds) > 1:
            return check(rule, written)
        listed = (one for one in written.values.values() if scalars.kind_of(one) in rule.kinds)
        return _first(check(rule, self._spelled_out(one)) for one in listed)

    def _spelled_out(self, value: Any) -> Written:
        """Describe an array or an object of an enum by its parts."""
        rules, count = self._rules, (len(value), False)
        self._steps.take(len(value))
        if isinstance(value, list):
            items = tuple((rules.one_value(one),) for one in value), rules.nothing
            shape = rules.rule("items", items, ["array"]), rules.rule("minItems", count, ["array"])
        else:
            named = tuple((name, (rules.one_value(one),)) for name, one in value.items())
            shape = (
                rules.rule("properties", Members(named, (), rules.nothing), ["object"]),
                rules.rule("required", frozenset(value), ["object"]),
            )
        kind = rules.rule("type", frozenset({scalars.kind_of(value)}))
        return self._writers.of((kind, *shape), is_tidy=False)

    def _is_implied(self, rule: Constraint, written: Written) -> bool:
        if written.values is not None:
            return all(self._satisfies(one, rule) for one in written.values.values())
        if rule.keyword in LOWER or rule.keyword in UPPER:
            return strictness(written.limit(rule.keyword)) <= strictness(scalars.limit_of(rule))
        if rule.keyword == "multipleOf":
            steps = [one.value for one in written.all("multipleOf")]
            steps += [1] * ("number" not in written.kinds)
            return any(self._writers.checker.is_multiple(one, rule.value) for one in steps)
        return rule.keyword == "uniqueItems" and written.limit("maxItems")[0] <= 1

    def _type(self, rule: Constraint, written: Written) -> Problem | None:
        if not (others := written.kinds - rule.value):
            return None
        if not rule.value:
            return Problem("is written, but the reader forbids it")
        text = f"is written as {max(others)}, which the reader does not accept"
        return Problem(text, is_of_type=True)

    def _enum(self, rule: Constraint, written: Written) -> Problem | None:
        if written.values is None:
            return Problem("is read as an enum, but not written as one")
        self._steps.take(len(written.values) // 50)
        if others := written.values.keys() - rule.value:
            return Problem(f"may be {min(others)[:100]}, which the reader's enum lacks")
        return None

    def _any_of(self, rule: Constraint, written: Written) -> Problem | None:
        self._steps.take(len(rule.value) // 20)
        if written.choices and len(written.kinds) > 1 and len(rule.value) > 2:
            return _unchecked("anyOf")  # the caller goes on with each of the writer's branches
        problems = []
        branches = [one for one in rule.value if not self._differ_in_tag(one, written)]
        for branch in branches or rule.value[:1]:
            if not (found := self.problem(branch, written)):
                return None
            problems.append(found)
        return max(problems, key=lambda one: (len(one.path), not one.is_of_type))

    def _differ_in_tag(self, schema: Schema, written: Written) -> bool:
        """Return True if a quick look shows that no value fits. Large unions depend on it."""
        other = self._writers.of(schema, is_tidy=False)
        if written.kinds.isdisjoint(other.kinds):
            return True
        for name, values in written.tags.items():
            allowed = (other if name is None else other.property(name)).values
            if allowed is not None and allowed.keys().isdisjoint(values):
                return True
        self._steps.take(len(written.tags) // 10)
        return False

    def _condition(self, rule: Constraint, written: Written) -> Problem | None:
        condition, then, otherwise = rule.value
        if (found := self.problem(then, written)) and not self._avoids(condition, written):
            return found
        found = self.problem(otherwise, written)
        return found if found and not self._fits(condition, written) else None

    def _fits(self, schema: Schema, written: Written) -> bool:
        return not self._strict.problem(schema, written)

    def _avoids(self, schema: Schema, written: Written) -> bool:
        return not self.problem((self._rules.none_of(schema),), written)

    def _none_of(self, rule: Constraint, written: Written) -> Problem | None:
        self._steps.take(len(rule.value) // 20)
        for schema in rule.value:
            if schema in written.excluded or self._differ_in_tag(schema, written):
                continue
            if len(rule.value) > 1:
                if not self._avoids(schema, written):
                    return _OVERLAP
            elif not self._is_apart(schema, written):
                return _OVERLAP
        return None

    def _is_apart(self, schema: Schema, written: Written) -> bool:
        if any(self._breaks(rule, written) for rule in self._rules.flat(schema)):
            return True
        forbidden = written.fitting(schema)
        self._steps.take(len(written.excluded) // 5)
        # The writer's own branches may overlap in the same way, as Connect's int32 and int64 do.
        return any(
            self._fits(one, forbidden) or self._fits(one, written) for one in written.excluded
        )

    def _breaks(self, rule: Constraint, written: Written) -> bool:
        """Return True if no value satisfies a rule."""
        self._steps.take()
        keyword = rule.keyword
        if not written.kinds <= rule.kinds:
            return False
        if keyword == "anyOf":
            return all(self._avoids(one, written) for one in rule.value)
        if keyword == "if":
            return all(self._avoids(one, written) for one in self._writers.branches(rule))
        if keyword == "not":
            return any(self._fits(one, written) for one in rule.value)
        if written.values is not None:
            return all(self._satisfies(one, rule) is False for one in written.values.values())
        if keyword in LOWER or keyword in UPPER:
            opposite = ("max" if keyword in LOWER else "min") + keyword[3:]
            return scalars.leave_nothing(scalars.limit_of(rule), written.limit(opposite))
        if keyword == "enum":
            return not written.narrowed(rule).kinds
        if keyword == "required":
            return any(not written.property(name).kinds for name in sorted(rule.value))
        return any(
            not self._inside("", (self._rules.none_of(schema),), part)
            for schema, part in self._certain_parts(rule, written)
        )

    def _certain_parts(
        self, rule: Constraint, written: Written
    ) -> Iterator[tuple[Schema, Written]]:
        """Return the parts that every value has, each with the schema that a rule applies."""
        if rule.keyword == "properties":
            self._steps.take(len(written.required) // 5)
            for name in sorted(written.required):
                for schema in self._writers.member(rule, name, False):
                    yield schema, written.property(name)
        elif rule.keyword == "items":
            count = max(len(rule.value[0]), written.tuple_length) + 1
            for index in range(min(count, int(-written.limit("minItems")[0]))):
                yield item_of(rule, index), written.item(index)

    def _required(self, rule: Constraint, written: Written) -> Problem | None:
        self._steps.take(len(rule.value) // 50)
        if missing := rule.value - written.required:
            return Problem("is required, but not always written", (min(missing),))
        return None

    def _properties(self, rule: Constraint, written: Written) -> Problem | None:
        members: Members = rule.value
        names = self._writers.named(rule) | written.names
        self._steps.take(len(names) // 2)
        for name in names:
            for schema in self._writers.member(rule, name, True):
                if found := self._inside(name, schema, written.property(name)):
                    return found
        others, patterns = written.others(), dict(members.patterns)
        self._steps.take(len(others) * len(patterns))
        pairs = [(members.rest or (), one) for key, one in others.items() if key not in patterns]
        own = {key: one for mine in written.all("properties") for key, one in mine.value.patterns}
        for pattern, schema in patterns.items():
            sources = [key for key in others if key == pattern or pattern not in own]
            pairs += [(schema, others[key]) for key in sources]
        return _first(self._inside("*", schema, values) for schema, values in pairs)

    def _property_names(self, rule: Constraint, written: Written) -> Problem | None:
        declared = (name for name in written.names if written.property(name).kinds)
        names: list[Schema] = [(self._rules.one_value(name),) for name in declared]
        if written.others():
            text = self._rules.rule("type", frozenset({"string"}))
            names.append((text, *(r for one in written.all("propertyNames") for r in one.value)))
        if any(self._inside("", rule.value, self._writers.of(one, False)) for one in names):
            return Problem("may violate the reader's propertyNames")
        return None

    def _unevaluated_properties(self, rule: Constraint, written: Written) -> Problem | None:
        beside, rest = rule.value
        named: dict[str, Schema] = {}
        patterns: dict[str, Schema] = {}
        for one in self._certain_rules(beside, written):
            if one.keyword == rule.keyword or (
                one.keyword == "properties" and one.value.rest is not None
            ):
                return None
            if one.keyword == "properties":
                named |= dict.fromkeys(self._writers.named(one), ())
                patterns |= dict.fromkeys(dict(one.value.patterns), ())
        if len(written.all(rule.keyword)) == 1:
            written = self._with_rest(written)
        members = Members(tuple(named.items()), tuple(patterns.items()), rest)
        return self._properties(self._rules.rule("properties", members, ["object"]), written)

    def _with_rest(self, written: Written) -> Written:
        """Restate the writer's `unevaluatedProperties` as a rule for the names that it lacks."""
        if written.choices or written.all("unknown") or written.others().keys() - {None}:
            return written
        if written.all("anyOf") and not written.is_tidy:
            return written  # a second branch may declare more
        if any(rule.value.rest is not None for rule in written.all("properties")):
            return written
        rest = written.all("unevaluatedProperties")[0].value[1]
        members = Members(tuple((name, ()) for name in written.names), (), rest)
        return written.narrowed(self._rules.rule("properties", members, ["object"]))

    def _certain_rules(self, schema: Schema, written: Written) -> Iterator[Constraint]:
        """Return a schema's rules, and those of the branches that all values fit."""
        for rule in self._rules.flat(schema):
            yield rule
            if rule.keyword in ("anyOf", "if"):
                self._steps.take(len(rule.value))
                for branch in self._writers.branches(rule):
                    if not self.problem(branch, written):
                        yield from self._certain_rules(branch, written)

    def _items(self, rule: Constraint, written: Written) -> Problem | None:
        length = max(len(rule.value[0]), written.tuple_length)
        self._steps.take(length // 2)
        for index in range(int(min(length + 1, written.limit("maxItems")[0]))):
            name = str(index) if index < length else "*"
            if found := self._inside(name, item_of(rule, index), written.item(index)):
                return found
        return None

    def _unevaluated_items(self, rule: Constraint, written: Written) -> Problem | None:
        beside, rest = rule.value
        if (start := first_unevaluated(beside)) is None:
            return _unchecked(rule.keyword)
        if not isinstance(start, int):
            return None
        return self._items(self._rules.rule("items", (((),) * start, rest), ["array"]), written)

    def _contains(self, rule: Constraint, written: Written) -> Problem | None:
        schema, least, most = rule.value
        is_capped = most is None or written.limit("maxItems")[0] <= most
        for one in written.all("contains"):
            own, own_least, own_most = one.value
            is_fewer = own == schema and own_most is not None and own_most <= (most or 0)
            is_wider = not self._inside("", schema, self._writers.of(own, is_tidy=False))
            if own_least >= least and is_wider and (is_capped or is_fewer):
                return None
        if is_capped and -written.limit("minItems")[0] >= least:
            everywhere = self._rules.rule("items", ((), schema), ["array"])
            if not least or not self._items(everywhere, written):
                return None
        return Problem("may violate the reader's contains")


def _violation(rule: Constraint) -> Problem:
    if rule.keyword in LOWER or rule.keyword in UPPER:
        bound, is_exclusive = rule.value
        name = f"exclusive{rule.keyword.title()}" if is_exclusive else rule.keyword
        return Problem(f"may violate the reader's {name} of {bound}")
    if rule.keyword in ("pattern", "unknown"):
        return _unchecked("pattern" if rule.keyword == "pattern" else rule.value[0])
    detail = "" if rule.value is True else f" of {quoted(str(rule.value))}"
    return Problem(f"may violate the reader's {rule.keyword}{detail}")
