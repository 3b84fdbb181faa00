"""Joins a Protobuf file with its imports. Clients send it as text, or as a descriptor in base64."""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from graphlib import TopologicalSorter
from importlib import import_module
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool

from broker.schemas.confluent.proto_parser import camel_case, parse_proto
from broker.schemas.confluent.proto_printer import proto_text

Files = dict[str, FileDescriptorProto]
_ROOT: Final = "default"
_BASE64: Final = re.compile(r"[A-Za-z0-9+/]+={0,2}")
_WELL_KNOWN: Final = {
    f"google/protobuf/{name}.proto": f"google.protobuf.{name}_pb2"
    for name in (
        *("any", "api", "descriptor", "duration", "empty", "field_mask", "source_context"),
        *("struct", "timestamp", "type", "wrappers"),
    )
}
_GOOGLE_MESSAGES: Final = (
    *("Color", "Date", "Decimal", "Expr", "Fraction", "Interval", "Money", "Quaternion"),
    *("Localized_Text", "Phone_Number", "Postal_Address", "LatLng", "TimeOfDay"),
)
_STAND_INS: Final = {
    **{
        f"google/type/{name.lower()}.proto": (
            f"package google.type; message {name.replace('_', '')} {{}}"
        )
        for name in _GOOGLE_MESSAGES
    },
    **{
        f"google/type/{name.lower()}.proto": (
            f"package google.type; enum {name.replace('_', '')} {{ NO_{name.upper()} = 0; }}"
        )
        for name in ("Calendar_Period", "DayOfWeek", "Month")
    },
    "google/type/datetime.proto": "package google.type; message DateTime {} message TimeZone {}",
    "confluent/meta.proto": "package confluent; message Meta {}",
    "confluent/type/decimal.proto": "package confluent.type; message Decimal {}",
    "confluent/type/variant.proto": "package confluent.type; message Variant {}",
    "confluent/types/decimal.proto": 'import public "confluent/type/decimal.proto";',
}
"""The names in the other files that Confluent's clients have built in, and therefore never send."""


def is_built_in(name: str) -> bool:
    return name in _WELL_KNOWN or name in _STAND_INS


def resolved(text: str, referenced: Mapping[str, str]) -> tuple[str, str]:
    """Return the definition for a history, and a text that is equal for equal content.

    `referenced` has the definitions of the imported files. Raises any exception for a bad file.
    """
    is_serialized = _BASE64.fullmatch(text)
    root = FileDescriptorProto.FromString(b64decode(text)) if is_serialized else parse_proto(text)
    available: Files = {}
    for name, definition in referenced.items():
        own, imported = files_of(definition)
        own.name = name
        available = imported | available | {name: own}
    return _definition(root, available, [root]), serialized(root)


def _definition(
    root: FileDescriptorProto, available: Files, parsed: Iterable[FileDescriptorProto]
) -> str:
    """Check the root with its imports, and normalize the files that were just parsed."""
    root.name = _ROOT
    files, pool = _with_imports(root, available), DescriptorPool()
    for one in files:
        pool.AddSerializedFile(one.SerializeToString())
    for one in parsed:
        _normalize(one, pool)
    document = {
        "fileDescriptorSet": serialized(FileDescriptorSet(file=files)),
        "rootMessageTypeName": "",
        "rootFileDescriptorName": _ROOT,
    }
    return json.dumps(document)


def joined(text: str, imports: Mapping[str, str]) -> str:
    """Like `resolved`, with the texts of all imported files. Return only the definition."""
    files, pending = {_ROOT: parse_proto(text)}, [_ROOT]
    while pending:
        for name in files[pending.pop()].dependency:
            if name in files or name in _WELL_KNOWN or (name in _STAND_INS and name not in imports):
                continue
            if name not in imports:
                raise ValueError(
                    f"it imports {name!r}; upload it with the command line, from a folder in which"
                    " that file is found"
                )
            try:
                files[name] = parse_proto(imports[name])
            except ValueError as error:
                raise ValueError(f"{name}: {error}") from None
            files[name].name = name
            pending.append(name)
    root = files.pop(_ROOT)
    return _definition(root, files, [root, *files.values()])


def message_names(definition: str) -> list[str]:
    """Return the full names of the messages in a definition's root file, in their order."""
    root = files_of(definition)[0]
    found = scopes(root.package, root.message_type)
    return [name for name, one in found if not one.options.map_entry]


def files_of(definition: str) -> tuple[FileDescriptorProto, Files]:
    """Return the root file of a valid definition, and the others by name."""
    document = json.loads(definition)
    found = FileDescriptorSet.FromString(b64decode(document["fileDescriptorSet"]))
    files = {one.name: one for one in found.file}
    if message := document["rootMessageTypeName"]:
        name = next(
            file.name
            for file in found.file
            if any(full == message for full, _ in scopes(file.package, file.message_type))
        )
    else:
        name = document["rootFileDescriptorName"]
    return files.pop(name), files


def split(definition: str) -> list[tuple[str, str, Sequence[str]]]:
    """Return name, descriptor and imports of each file that is not built in. The root is last."""
    root, files = files_of(definition)
    root.name = _ROOT
    return [
        (
            "" if one is root else one.name,
            serialized(one),
            [name for name in one.dependency if not is_built_in(name)],
        )
        for one in _with_imports(root, files)
        if not is_built_in(one.name)
    ]


def serialized(message: FileDescriptorProto | FileDescriptorSet) -> str:
    return b64encode(message.SerializeToString(deterministic=True)).decode()


def shown(text: str, definition: str, as_descriptor: bool) -> str:
    """Return a registered file in the form that a client has asked for."""
    if as_descriptor:
        return serialized(files_of(definition)[0])
    if _BASE64.fullmatch(text):
        with suppress(ValueError):
            return proto_text(files_of(definition)[0])
    return text


def _with_imports(root: FileDescriptorProto, available: Files) -> list[FileDescriptorProto]:
    """Return the root and all that it imports, each file after its imports."""
    files, pending = {_ROOT: root}, [*root.dependency]
    while pending:
        if (name := pending.pop()) not in files:
            files[name] = available[name] if name in available else _built_in(name)
            pending += files[name].dependency
    order = TopologicalSorter({name: one.dependency for name, one in files.items()})
    return [files[name] for name in order.static_order()]


def _built_in(name: str) -> FileDescriptorProto:
    if name in _WELL_KNOWN:
        descriptor = import_module(_WELL_KNOWN[name]).DESCRIPTOR
        return FileDescriptorProto.FromString(descriptor.serialized_pb)
    if name not in _STAND_INS:
        raise ValueError(f"it imports {name!r}; register that file, and add it to the references")
    file = parse_proto(f'syntax = "proto3"; {_STAND_INS[name]}')
    file.name = name
    return file


def scopes(prefix: str, messages: Iterable[Any]) -> Iterator[tuple[str, Any]]:
    """Yield each message and nested message, after its full name."""
    for one in messages:
        yield (full := f"{prefix}.{one.name}".lstrip(".")), one
        yield from scopes(full, one.nested_type)


def _normalize(file: FileDescriptorProto, pool: DescriptorPool) -> None:
    """Remove the differences between the descriptors that compilers make of one text."""
    file.ClearField("source_code_info")
    if file.syntax == "proto2":
        file.ClearField("syntax")
    scope: Any
    for name, scope in [(file.package, file), *scopes(file.package, file.message_type)]:
        for field in scope.extension:
            extension: Any = pool.FindExtensionByName(f"{name}.{field.name}".lstrip("."))
            field.extendee = f".{extension.containing_type.full_name}"
            _normalize_field(field, extension)
        if scope is not file:
            fields = pool.FindMessageTypeByName(name).fields_by_name
            for field in scope.field:
                _normalize_field(field, fields[field.name])
    for service in file.service:
        methods = pool.FindFileByName(file.name).services_by_name[service.name].methods_by_name
        for method in service.method:
            method.input_type = f".{methods[method.name].input_type.full_name}"
            method.output_type = f".{methods[method.name].output_type.full_name}"
            if not method.options.ByteSize():
                method.ClearField("options")


def _normalize_field(field: Any, found: Any) -> None:
    if field.json_name == camel_case(field.name):
        field.ClearField("json_name")
    if (named := found.message_type or found.enum_type) is not None:
        field.type_name = f".{named.full_name}"
        if not field.HasField("type"):
            field.type = field.TYPE_MESSAGE if found.message_type else field.TYPE_ENUM
