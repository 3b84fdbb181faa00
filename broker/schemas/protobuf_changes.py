"""The rules by which one version of a Protobuf message may be read as another."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FieldDescriptorProto

from broker.schemas.language import Steps

WITHOUT_FIELDS: Final = ("google.type.", "confluent.type.")
"""The packages that Confluent's clients import without sending them."""
_TYPE_NAMES: Final = {
    number: name.removeprefix("TYPE_").lower() for name, number in FieldDescriptorProto.Type.items()
}
_INTERCHANGEABLE: Final = (
    {"int32", "uint32", "int64", "uint64", "bool", "enum"},
    {"sint32", "sint64"},
    {"fixed32", "sfixed32"},
    {"fixed64", "sfixed64"},
    {"string", "bytes"},
)
"""The types that Protobuf's language guide allows a field to change between."""
_TIMES: Final = {"google.protobuf.Timestamp", "google.protobuf.Duration"}

type Problems = Iterator[tuple[str, str]]
"""The name of a field, and what is wrong with it."""


def misread_fields(reader: Any, writer: Any, seen: set[tuple[str, str]], steps: Steps) -> Problems:
    """Yield the fields at which a reader fails, loses a value, or gets another one.

    `seen` has the names of the pairs of types that were compared, and gets those of enums.
    """
    first_of_oneof: dict[str, Any] = {}
    for read in reader.fields:
        written = writer.fields_by_number.get(read.number)
        if read.is_required and (written is None or not written.is_required):
            yield read.name, "is required, but not always written"
        if written is None:
            continue
        if problem := _type_problem(read, written, seen, steps) or _label_problem(read, written):
            yield read.name, problem
        if _is_exchanged(read, written, reader.fields_by_name, writer.fields_by_name):
            yield read.name, f"has the number with which {written.name!r} is written"
        if oneof := _oneof_of(read):
            first = first_of_oneof.setdefault(oneof, written)
            is_exclusive = _oneof_of(first) and _oneof_of(first) == _oneof_of(written)
            if first.number != written.number and not is_exclusive:
                other = reader.fields_by_number[first.number].name
                yield read.name, f"may be written with {other!r}, but the oneof {oneof!r} keeps one"


def _type_problem(read: Any, written: Any, seen: set[tuple[str, str]], steps: Steps) -> str:
    reads, writes = _TYPE_NAMES[read.type], _TYPE_NAMES[written.type]
    if reads != writes and not any({reads, writes} <= group for group in _INTERCHANGEABLE):
        return f"is written as {writes}, but read as {reads}"
    if read.message_type is not None:
        reads, writes = read.message_type.full_name, written.message_type.full_name
        is_opaque = reads.startswith(WITHOUT_FIELDS) or writes.startswith(WITHOUT_FIELDS)
        if reads != writes and (is_opaque or {reads, writes} == _TIMES):
            return f"is written as {writes}, but read as {reads}"
    elif reads == writes == "enum":
        known, sent = read.enum_type, written.enum_type
        if (names := (known.full_name, sent.full_name)) in seen:
            return ""
        seen.add(names)
        steps.take(len(sent.values) // 5)
        for value in sent.values:
            found = known.values_by_number.get(value.number)
            if found and _is_exchanged(found, value, known.values_by_name, sent.values_by_name):
                return f"may be {value.name}, which is read as {found.name}"
    return ""


def _label_problem(read: Any, written: Any) -> str:
    if written.is_repeated and not read.is_repeated:
        return "is written as a list, but read as one value"
    if written.is_repeated and _is_map(read) and not _is_map(written):
        return "is written as a list, but read as a map"
    if not (written.is_repeated or written.has_presence) and read.default_value:
        return "is not written if it is zero or empty, but has another default"
    return ""


def _is_exchanged(
    read: Any, written: Any, readers: Mapping[str, Any], writers: Mapping[str, Any]
) -> bool:
    """Tell renumbering from renaming: each side has the other's name under another number."""
    return all(
        one.name in others and others[one.name].number != one.number
        for one, others in ((read, writers), (written, readers))
    )


def changes_refused_by_confluent(reader: Any, writer: Any, syntaxes: tuple[str, str]) -> Problems:
    """Yield what Confluent's registry refuses, although readers decode it.

    `syntaxes` are those of the reader's and the writer's file.
    """
    for written in writer.fields:
        read = reader.fields_by_number.get(written.number)
        oneof = _oneof_of(written)
        if oneof and oneof in reader.oneofs_by_name and (not read or _oneof_of(read) != oneof):
            yield written.name, f"is written in the oneof {oneof!r}, where the reader lacks it"
        if read is None:
            if written.is_required:
                yield written.name, "is written as required, but the reader lacks it"
        elif read.message_type is not None:
            if (reads := _message_name(read)) != (writes := _message_name(written)):
                yield read.name, f"is written as {writes}, but read as {reads}"
        elif _TYPE_NAMES[read.type] not in ("string", "bytes"):
            reads, writes = (
                _declared_label(read, syntaxes[0]),
                _declared_label(written, syntaxes[1]),
            )
            if reads and writes and reads != writes:
                yield read.name, f"is written as {writes}, but read as {reads}"


def _message_name(field: Any) -> str:
    if _is_map(field):
        return "a map"
    message = field.message_type
    return str(message.full_name.removeprefix(f"{message.file.package}."))


def _declared_label(field: Any, syntax: str) -> str:
    if field.is_repeated or field.is_required:
        return "repeated" if field.is_repeated else "required"
    is_declared = syntax != "editions" and field.has_presence and not _oneof_of(field)
    return "optional" if is_declared and not field.containing_type.GetOptions().map_entry else ""


def _is_map(field: Any) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _oneof_of(field: Any) -> str:
    """Return the name of a field's oneof, unless a compiler has made that for `optional`."""
    oneof = field.containing_oneof
    if oneof is None or (len(oneof.fields) == 1 and oneof.name == f"_{field.name}"):
        return ""
    return str(oneof.name)
