"""Generates pairs of JSON Schemas, and values that a real validator judges."""

import copy
from random import Random

from jsonschema import Draft202012Validator

NAMES = "abc"
SCALARS = [None, True, False, "", "a", "b", "ab", "ba", "abc", "abab", "bbbbb"]
SCALARS += [*range(-2, 8), 12, -1.5, 0.5, 1.5, 2.25, 2.5, 3.5, 4.5, 9.5]
KINDS = ["null", "boolean", "integer", "number", "string", "array", "object"]
LIMITS = {
    "integer": ["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"],
    "string": ["minLength", "maxLength", "pattern"],
    "array": ["minItems", "maxItems", "uniqueItems"],
    "object": ["minProperties", "maxProperties", "required", "dependentRequired"],
}
LIMITS["number"] = LIMITS["integer"]


def limit(random, keyword):
    return {
        "multipleOf": random.choice([0.5, 1, 2, 3, 4]),
        "pattern": random.choice(["^a", "b$"]),
        "uniqueItems": random.random() < 0.7,
        "required": random.sample(NAMES, random.randint(0, 2)),
        "dependentRequired": {"a": random.sample("bc", random.randint(1, 2))},
    }.get(keyword, random.randint(3, 4) if "max" in keyword.lower() else random.randint(0, 1))


def schema(random, depth, is_part=False):
    """Return a schema. Its objects state `additionalProperties`, so the verdict assumes nothing."""
    form = random.choice(["scalar", "scalar", "enum", "types"] + ["object", "array", "mix"] * depth)
    if is_part and random.random() < 0.1:
        return {"$ref": random.choice(["#", "#/$defs/shared"])}
    if form == "enum":
        return {"enum": random.sample([*SCALARS, [1], {"a": 1}], random.randint(1, 3))}
    if form == "types":
        return {"type": random.sample(KINDS, 2)}
    if form == "mix":
        return combination(random, depth)
    found = {"type": random.choice(KINDS[:5]) if form == "scalar" else form}

    def part():
        return schema(random, depth - 1, True)

    if form == "object":
        found["properties"] = {name: part() for name in random.sample(NAMES, 2)}
        rest = random.choice(["additionalProperties"] * 5 + ["unevaluatedProperties"])
        found[rest] = random.choice([False, False, True, part()])
        if random.random() < 0.15:
            found["patternProperties"] = {random.choice(["^a", "^x"]): part()}
    elif form == "array":
        if random.random() < 0.5:
            found["prefixItems"] = [part() for _ in range(random.randint(1, 2))]
        rest = random.choice(["items"] * 5 + ["contains", "unevaluatedItems"])
        found[rest] = random.choice([False, part(), part()])
    for keyword in LIMITS.get(found["type"], ()):
        if random.random() < 0.2:
            found[keyword] = limit(random, keyword)
    return found


def combination(random, depth):
    keyword = random.choice(["anyOf", "anyOf", "oneOf", "oneOf", "oneOf", "allOf", "not", "if"])
    parts = [schema(random, depth - 1) for _ in range(3)]
    if keyword == "not":
        return {"not": parts[0]}
    if keyword == "if":
        return dict(zip(("if", "then", "else"), parts, strict=True))
    if keyword == "allOf":
        return {"allOf": [parts[0], edited(random, parts[0])]}
    return {keyword: parts[: random.randint(2, 3)]}


def subschemas(one):
    if isinstance(one, dict):
        yield one
        for key, value in one.items():
            if key in ("properties", "patternProperties", "$defs"):
                value = list(value.values())
            if key not in ("enum", "dependentRequired"):
                for part in value if isinstance(value, list) else [value]:
                    yield from subschemas(part)


def edited(random, original):
    """Return a copy with one change."""
    found = copy.deepcopy(original)
    one = random.choice(list(subschemas(found)))
    kind = one.get("type")
    lists = [one[key] for key in ("anyOf", "oneOf", "allOf", "prefixItems") if key in one]
    match random.choice(["limit", "limit", "part", "part", "part", "wrap", "replace", "note"]):
        case "limit" if isinstance(kind, str) and kind in LIMITS:
            keyword = random.choice(LIMITS[kind])
            if one.pop(keyword, None) is None or random.random() < 0.5:
                one[keyword] = limit(random, keyword)
        case "part" | "limit" if lists:
            random.shuffle(lists[0])
            lists[0][len(lists[0]) - random.randint(0, 1) :] = [schema(random, 0)]
        case "part" if "properties" in one:
            if one["properties"].pop(name := random.choice(NAMES), None) is None:
                one["properties"][name] = schema(random, 0)
        case "part" | "limit" if "enum" in one:
            one["enum"] = [*one["enum"], random.choice(["new", 7.5])]
        case "note":
            one |= {"description": "changed", "x-column": 1}
        case "wrap" if isinstance(kind, list):
            one["anyOf"] = [{"type": name} for name in one.pop("type")]
        case change:
            inner = {key: one.pop(key) for key in list(one) if key != "$defs"}
            keyword = random.choice(["anyOf", "oneOf"])
            other = schema(random, 0)
            one |= {keyword: [other, inner]} if change == "wrap" else other
    return found


def pair(seed):
    random = Random(seed)
    old = {**schema(random, 2), "$defs": {"shared": schema(random, 1)}}
    if "#/$defs/shared" not in str(old):
        old["$defs"]["shared"] = True
    new = edited(random, old)
    return old, new if random.random() < 0.7 else edited(random, new)


def candidate(random, one, root, depth=4):
    """Return a value that is likely to fit a schema, or nearly."""
    if not isinstance(one, dict) or depth < 0 or random.random() < 0.05:
        one = {}
    if "$ref" in one:
        target = root if one["$ref"] == "#" else root["$defs"]["shared"]
        return candidate(random, target, root, depth - 1)
    branches = [*one.get("anyOf", ()), *one.get("oneOf", ()), *one.get("allOf", ())]
    if branches := branches + [one[key] for key in ("if", "then", "else", "not") if key in one]:
        return candidate(random, random.choice([*branches, *branches, {}]), root, depth)
    if "enum" in one:
        return random.choice(one["enum"])
    kind = one.get("type", KINDS if depth > 0 else KINDS[:5])
    kind = kind if isinstance(kind, str) else random.choice(kind)

    def part(*keys, own=None):
        rest = next((one[key] for key in keys if key in one), {})
        return candidate(random, own or rest, root, depth - 1 if own or rest else 0)

    if kind == "array":
        first = [*one.get("prefixItems", ()), *[None] * 5][: random.randint(0, 5)]
        return [part("items", "contains", "unevaluatedItems", own=own) for own in first]
    if kind == "object":
        named = {key[1:]: own for key, own in one.get("patternProperties", {}).items()}
        named |= one.get("properties", {})
        names = [n for n in [*NAMES, "x", "ay"] if random.random() < (0.6 if n in named else 0.25)]
        rest = "additionalProperties", "unevaluatedProperties"
        return {n: part(*rest, own=named.get(n)) for n in [*names, *one.get("required", ())]}
    return random.choice(SCALARS_BY_KIND[kind])


SCALARS_BY_KIND = {
    kind: [one for one in SCALARS if Draft202012Validator({"type": kind}).is_valid(one)]
    for kind in KINDS
}


def counterexamples(reader, writer, tries):
    """Return the generated values that the writer's schema accepts and the reader's refuses."""
    random, seen = Random(0), set()
    reads, writes = Draft202012Validator(reader), Draft202012Validator(writer)
    for index in range(tries):
        source = writer if index % 4 else reader
        value = candidate(random, source, source)
        if repr(value) not in seen:
            seen.add(repr(value))
            if writes.is_valid(value) and not reads.is_valid(value):
                yield value
