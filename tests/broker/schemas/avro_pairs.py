"""Generates pairs of Avro schemas, and finds out with fastavro whether one reads the other."""

from copy import deepcopy
from datetime import date, time
from decimal import Decimal
from io import BytesIO
from random import Random

from fastavro import schemaless_reader, schemaless_writer


def logical(kind, name, **properties):
    return {"type": kind, "logicalType": name, **properties}


def decimal(precision, scale):
    return logical("bytes", "decimal", precision=precision, scale=scale)


NUMBERS = [
    *("int", "long", "float", "double", logical("int", "date"), logical("int", "time-millis")),
    *(logical("long", f"{x}-{y}") for x in ("time", "timestamp") for y in ("millis", "micros")),
    logical("long", "local-timestamp-millis"),
    logical("long", "unknown"),
]
TEXTS = ["string", "bytes", decimal(10, 2), decimal(12, 2), decimal(10, 4)]
_SAMPLES = {"null": None, "boolean": True, "int": 7, "long": 7, "float": 0.5, "double": 0.5}
_SAMPLES |= {"string": "ab", "bytes": b"ab"}


def pair(seed):
    """Return a schema, and the same one after one or two changes."""
    maker = _Maker(Random(seed))
    old = {**maker.record(2), "namespace": "shop"}
    new = deepcopy(old)
    for _ in range(maker.random.randint(1, 2)):
        new = maker.changed(new)
    return old, new


class _Maker:
    def __init__(self, random):
        self.random, self._count = random, 0

    def _name(self, prefix):
        self._count += 1
        return f"{prefix}{self._count}"

    def record(self, depth):
        fields = [self._field(depth - 1) for _ in range(self.random.randint(1, 3))]
        return {"type": "record", "name": self._name("R"), "fields": fields}

    def _field(self, depth):
        if self.random.random() < 0.3:
            return {"name": self._name("f"), "type": ["null", self._plain(depth)], "default": None}
        return {"name": self._name("f"), "type": self._type(depth)}

    def _type(self, depth):
        return self._union() if self.random.random() < 0.15 else self._plain(depth)

    def _union(self):
        """A value fits only one of the branches, so it is known which one fastavro takes."""
        return self.random.sample(["null", *map(self.random.choice, (NUMBERS, TEXTS))], 2)

    def _plain(self, depth):
        match self.random.randrange(9 if depth else 6):
            case 0 | 1:
                return self.random.choice(NUMBERS)
            case 2 | 3:
                return self.random.choice(TEXTS)
            case 4:
                return {"type": "enum", "name": self._name("E"), "symbols": ["A", "B"]}
            case 5:
                return {"type": "fixed", "name": self._name("F"), "size": 2}
            case 6:
                return {"type": "array", "items": self._type(depth - 1)}
            case 7:
                return {"type": "map", "values": self._type(depth - 1)}
        return self.record(depth)

    def changed(self, one):
        random, kind = self.random, _kind(one)
        if kind == "union":
            index = random.randrange(len(one))
            if random.random() < 0.4 or one[index] == "null":
                return random.choice([one[::-1], one[index], self._union()])
            branch = self.changed(one[index])
            return one if _kind(branch) == "union" else [*one[:index], branch, *one[index + 1 :]]
        if kind in ("record", "enum", "fixed") and random.random() < 0.2:
            aliases = random.choice([[], [one["name"]], [f"shop.{one['name']}"]])
            return {**one, "name": self._name("N"), "aliases": aliases}
        if kind == "record":
            return self._changed_record(one)
        if random.random() < 0.15 and kind != "null":
            return ["null", one]
        if kind == "enum":
            symbols = random.choice([["A"], ["B", "A"], ["A", "B", "C"]])
            return {**one, "symbols": symbols, **random.choice([{}, {"default": "A"}])}
        if kind == "fixed":
            return {**one, "size": 3}
        if inner := {"array": "items", "map": "values"}.get(kind):
            return {**one, inner: self.changed(one[inner])}
        return random.choice(NUMBERS if one in NUMBERS else TEXTS if one in TEXTS else ["boolean"])

    def _changed_record(self, one):
        fields = one["fields"]
        field = self.random.choice(fields)
        match self.random.randrange(8):
            case 0:
                fields.insert(0, self._field(0))
            case 1 if len(fields) > 1:
                fields.remove(field)
            case 2:
                field["aliases"] = self.random.choice([[], [field["name"]]])
                field["name"] = self._name("f")
            case _:
                field["type"] = self.changed(field["type"])
                if _kind(field["type"]) != "union" or field["type"][0] != "null":
                    field.pop("default", None)
        return one


def _kind(one):
    return "union" if isinstance(one, list) else one["type"] if isinstance(one, dict) else one


def _samples(one):
    """Return values with each branch of a union, and each symbol of an enum."""
    match _kind(one):
        case "union":
            return [value for branch in one for value in _samples(branch)]
        case "record":
            each = {field["name"]: _samples(field["type"]) for field in one["fields"]}
            count = max(map(len, each.values()))
            return [{name: x[n % len(x)] for name, x in each.items()} for n in range(count)]
        case "array":
            return [_samples(one["items"])]
        case "map":
            return [{f"key{n}": value for n, value in enumerate(_samples(one["values"]))}]
        case "enum":
            return one["symbols"]
        case "fixed":
            return [b"x" * one["size"]]
        case kind:
            return [_SAMPLES[kind]]


def _physical(one):
    if isinstance(one, dict):
        return {key: _physical(x) for key, x in one.items() if key != "logicalType"}
    return [*map(_physical, one)] if isinstance(one, list) else one


def _through(value, writer, *readers):
    schemaless_writer(buffer := BytesIO(), writer, value)
    return schemaless_reader(BytesIO(buffer.getvalue()), *readers)


def is_read_correctly(reader, writer):
    """Apply the reader's logical types, as Java does. fastavro alone would take the writer's."""
    reads, writes = _physical(reader), _physical(writer)
    for value in _samples(writer):
        meant = _through(value, writes, writer)
        try:
            found = _through(_through(value, writes, writes, reads), reads, reader)
        except Exception:
            return False
        if not _means_the_same(found, meant, _aliases(reader)):
            return False
    return True


def _aliases(one):
    if isinstance(one, list):
        return {name: old for x in one for name, old in _aliases(x).items()}
    if not isinstance(one, dict):
        return {}
    own = {one["name"]: one["aliases"][0]} if one.get("aliases") else {}
    return own | _aliases([*one.values()])


def _means_the_same(found, meant, aliases):
    if isinstance(found, dict):
        pairs = [(x, meant.get(name, meant.get(aliases.get(name)))) for name, x in found.items()]
        return all(_means_the_same(*one, aliases) for one in pairs if None not in one)
    if isinstance(found, list):
        return all(_means_the_same(*one, aliases) for one in zip(found, meant, strict=True))
    if {type(found), type(meant)} == {Decimal, str}:
        return False
    return found == meant or not all(isinstance(x, Decimal | date | time) for x in (found, meant))
