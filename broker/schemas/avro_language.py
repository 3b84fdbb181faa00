"""Schemas that are defined in Avro: Pulsar's types AVRO, JSON and PROTOBUF."""

from collections.abc import Iterator
from copy import copy
from io import BytesIO
from typing import Any, Final, Self, override

from avro import compatibility, io, schema
from avro.compatibility import SchemaCompatibilityResult, SchemaCompatibilityType
from avro.compatibility import SchemaIncompatibilityType as Kind
from avro.name import Names

from broker.schemas.avro_writer import AvroWriter
from broker.schemas.language import Parsed, Steps, at_field
from broker.schemas.logical_values import LOGICAL_TYPE, avro_meaning, avro_value, without_unit

MAX_NUMBER_BYTES: Final = 10
_SAME_IN_JSON: Final = ({"int", "long"}, {"float", "double"}, {"enum", "string"})
"""Each language describes the same JSON value by another of these types."""
_PROMOTIONS: Final = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}


class AvroDefinition(Parsed):
    """A parsed Avro schema. `kind` is AVRO, JSON or PROTOBUF, the encoding of its payloads."""

    def __init__(self, document: object, kind: str) -> None:
        names = Names(validate_names=False)  # Java's nested classes give names with a `$`
        self._schema = schema.make_avsc_object(_physical(document), names, validate_names=False)
        for one in names.names.values():
            _prepare(one)
        self._kind = kind
        self._converts = False

    @override
    def converting(self) -> Self:
        found = copy(self)
        found._converts = True
        return found

    @override
    def why_unreadable(self, writer: Self, steps: Steps) -> str:
        checker = _Checker(steps, self._kind, self._converts)
        if _is_compatible(checker.get_compatibility(self._schema, writer._schema)):
            return ""
        return checker.explain(self._schema, writer._schema, ())

    @override
    def decode(self, payload: bytes, steps: Steps) -> object:
        buffer = BytesIO(payload)
        value = _CountingReader(self._schema, steps).read(_Decoder(buffer))
        if buffer.tell() != len(payload):
            raise ValueError("bytes follow the value")
        return value

    @override
    def encode(self, value: Any, steps: Steps) -> bytes:
        return AvroWriter(steps, is_json=self._kind == "JSON").encode(self._schema, value)


def _physical(document: Any) -> Any:
    """Hide the logical types from the library, in which a decimal's cost has no bound."""
    if isinstance(document, list):
        return [_physical(one) for one in document]
    if isinstance(document, dict):
        return {
            LOGICAL_TYPE if key == "logicalType" else key: _physical(one)
            for key, one in document.items()
        }
    return document


def _prepare(named: Any) -> None:
    """Adapt a named type to the library's checker, which knows no errors and no short aliases."""
    if named.type == "error":
        named.type = "record"
    if isinstance(aliases := named.props.get("aliases"), list):
        given = {one for one in aliases if isinstance(one, str)}
        full = {f"{named.namespace}.{one}" for one in given if named.namespace and "." not in one}
        named.set_prop("aliases", given | full)


def _is_compatible(result: SchemaCompatibilityResult) -> bool:
    return result.compatibility is not SchemaCompatibilityType.incompatible


class _Checker(compatibility.ReaderWriterCompatibilityChecker):
    """Counts the library's steps, and names fields where the library gives their positions."""

    def __init__(self, steps: Steps, kind: str, converts: bool) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._steps = steps
        self._kind = kind
        self._converts = converts
        self._results: dict[tuple[int, int], SchemaCompatibilityResult] = {}
        self._explained: set[tuple[int, int]] = set()

    @override
    def get_compatibility(
        self, reader: Any, writer: Any, reference_token: str = "", location: object = None
    ) -> SchemaCompatibilityResult:
        """Replace the library's cache, whose hashes collide for large schemas."""
        self._steps.take()
        if (pair := (id(reader), id(writer))) not in self._results:
            self._results[pair] = compatibility.CompatibleResult  # for a recursive type
            self._results[pair] = self.calculate_compatibility(reader, writer, [])
        return self._results[pair]

    @override
    def calculate_compatibility(
        self, reader: Any, writer: Any, location: list[str]
    ) -> SchemaCompatibilityResult:
        if self._kind == "JSON" and {reader.type, writer.type} in _SAME_IN_JSON:
            return compatibility.CompatibleResult
        if reader.type == writer.type == "enum":
            self._steps.take((len(reader.symbols) + len(writer.symbols)) // 50)
        if reader.type == writer.type == "record":
            # For each name and alias of the reader, the library indexes the writer's fields.
            names = sum(1 + len(one.props.get("aliases") or ()) for one in reader.fields)
            self._steps.take(names + (names + 4) * len(writer.fields) // 200)
        if self._kind == "AVRO" and reader.type == "union" and writer.type != "union":
            self._steps.take(len(reader.schemas) // 20)
            if (branch := _branch_for(reader, writer)) is not None:
                return self.get_compatibility(branch, writer)
        if self._kind == "AVRO" and _why_misread(reader, writer, self._converts):
            return SchemaCompatibilityResult(
                SchemaCompatibilityType.incompatible, [Kind.type_mismatch]
            )
        result = super().calculate_compatibility(reader, writer, location)
        kinds = set(result.incompatibilities)
        if self._kind != "AVRO":  # other readers ignore the names of types
            kinds.discard(Kind.name_mismatch)
        if not kinds:
            return compatibility.CompatibleResult
        # The library joins the lists of all parts, which can double their length at each level.
        return SchemaCompatibilityResult(SchemaCompatibilityType.incompatible, [*kinds])

    def explain(self, reader: Any, writer: Any, path: tuple[str, ...]) -> str:
        """Describe the first problem of two incompatible schemas."""
        self._explained.add((id(reader), id(writer)))
        if self._kind == "AVRO" and (problem := _why_misread(reader, writer, self._converts)):
            return at_field(path, problem)
        parts = [(*pair, path) for pair in _inner_pairs(reader, writer)]
        if reader.type == writer.type == "record":
            for field in reader.fields:
                if written := compatibility.lookup_writer_field(writer, field):
                    parts.append((field.type, written.type, (*path, field.name)))
                elif not field.has_default:
                    return at_field((*path, field.name), "is not written, and has no default")
        for reads, writes, at in parts:
            is_new = (id(reads), id(writes)) not in self._explained
            if is_new and not _is_compatible(self.get_compatibility(reads, writes)):
                return self.explain(reads, writes, at)
        if reader.type == writer.type == "enum" and (
            unknown := set(writer.symbols) - set(reader.symbols)
        ):
            return at_field(path, f"may be {min(unknown)!r}, which the reader's enum lacks")
        return at_field(path, f"is written as {_shown(writer)}, but read as {_shown(reader)}")


def _branch_for(union: Any, writer: Any) -> Any:
    """Return the branch that a reader takes even if another would fit better, or None."""
    name = getattr(writer, "fullname", None)
    for one in union.schemas:
        if one.type == writer.type and getattr(one, "fullname", None) == name:
            return one
    return next((x for x in union.schemas if x.type in _PROMOTIONS.get(writer.type, ())), None)


def _why_misread(reader: Any, writer: Any, converts: bool) -> str:
    """Describe a problem of two types that the library's checker does not look for."""
    if reader.type == writer.type == "record":
        written = writer.fields_dict
        for field in reader.fields:
            if isinstance(aliases := field.props.get("aliases"), list):
                found = sorted(written.keys() & {field.name, *map(str, aliases)})
                if len(found) > 1:
                    return f"has {found[0]!r} and {found[1]!r}, which are read as {field.name!r}"
        return ""
    reads, writes = (avro_meaning(one.type, one.props) for one in (reader, writer))
    # A logical type may be added or removed, but the bytes of a decimal are no text.
    is_text = "decimal" in reads + writes and "string" in (reader.type, writer.type)
    is_same = without_unit(reads) == without_unit(writes) if converts else reads == writes
    if not is_same and ((reads and writes) or is_text):
        return f"is written as {writes or _shown(writer)}, but read as {reads or _shown(reader)}"
    return ""


def _inner_pairs(reader: Any, writer: Any) -> list[tuple[Any, Any]]:
    if writer.type == "union":
        return [(reader, branch) for branch in writer.schemas]
    if reader.type == "union":
        if (branch := _branch_for(reader, writer)) is not None:
            return [(branch, writer)]
        return [(branch, writer) for branch in reader.schemas if branch.type == writer.type]
    if reader.type == writer.type == "array":
        return [(reader.items, writer.items)]
    return [(reader.values, writer.values)] if reader.type == writer.type == "map" else []


def _shown(one: Any) -> str:
    if one.type == "union":
        return " or ".join(map(_shown, one.schemas))
    size = f" of {one.size} bytes" if one.type == "fixed" else ""
    return f"{one.type} {one.name}{size}" if isinstance(one, schema.NamedSchema) else str(one.type)


class _CountingReader(io.DatumReader):
    """Counts values, because a few bytes can announce any number of empty ones."""

    def __init__(self, written: schema.Schema, steps: Steps) -> None:
        super().__init__(written)
        self._steps = steps

    @override
    def read_data(self, writers_schema: Any, readers_schema: Any, decoder: Any) -> object:
        self._steps.take()
        # The library would search the reader's union for the branch, and may pick a wider type.
        if writers_schema.type == "union":
            index = decoder.read_long()
            if index < 0:
                raise ValueError("negative index of a union's branch")
            branch = writers_schema.schemas[index]
            return self.read_data(branch, branch, decoder)
        # The library's estimate of an item's size takes exponential time for some schemas.
        if writers_schema.type == "array":
            items = writers_schema.items
            return [self.read_data(items, items, decoder) for _ in _items(decoder)]
        if writers_schema.type == "map":
            values = writers_schema.values
            return {
                decoder.read_utf8(): self.read_data(values, values, decoder)
                for _ in _items(decoder)
            }
        value = super().read_data(writers_schema, readers_schema, decoder)
        if isinstance(value, bytes):
            properties = writers_schema.props
            return avro_value(properties.get(LOGICAL_TYPE), properties, value)
        return value


def _items(decoder: io.BinaryDecoder) -> Iterator[int]:
    """Yield once before each item of an array or map. A negative count is followed by a size."""
    while count := decoder.read_long():
        if count < 0:
            decoder.read_long()
        yield from range(abs(count))


class _Decoder(io.BinaryDecoder):
    """Refuses overlong numbers, which the library reads in quadratic time."""

    @override
    def read_long(self) -> int:
        start = self.reader.tell()
        if min(self.reader.read(MAX_NUMBER_BYTES), default=0) >= 0x80:
            raise ValueError("invalid number")
        self.reader.seek(start)
        return super().read_long()
