"""Writes a descriptor as the text of a .proto file, without its comments and custom options."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from google.protobuf import text_encoding, text_format
from google.protobuf.descriptor_pb2 import Edition, FieldDescriptorProto, FileDescriptorProto

from broker.schemas.confluent.proto_parser import SCALARS, VISIBILITIES

_SCALAR_NAMES: Final = {number: name for name, number in SCALARS.items()}
_VISIBILITIES: Final = {number: f"{word} " for word, number in VISIBILITIES.items()}


def proto_text(file: FileDescriptorProto) -> str:
    """Return the text of a .proto file. Raises ValueError if the file has a group."""
    return "".join(f"{line}\n" for line in _Printer(file).lines())


class _Printer:
    def __init__(self, file: FileDescriptorProto) -> None:
        self._file = file

    def lines(self) -> Iterator[str]:
        file = self._file
        if file.syntax == "editions":
            yield f'edition = "{Edition.Name(file.edition).removeprefix("EDITION_")}";'
        else:
            yield f'syntax = "{file.syntax or "proto2"}";'
        if file.package:
            yield f"package {file.package};"
        for index, name in enumerate(file.dependency):
            yield f"import {'public ' * (index in file.public_dependency)}{_quoted(name)};"
        yield from (f"import option {_quoted(name)};" for name in file.option_dependency)
        yield from _option_lines(file)
        for message in file.message_type:
            yield from _block("message", message, self._message(message))
        yield from self._enums_and_extensions(file)
        for service in file.service:
            yield from _block("service", service, _methods(service))

    def _message(self, message: Any) -> Iterator[str]:
        # A payload names its type by position, so nested types keep their places among the maps.
        nested, oneofs = [*message.nested_type], set()
        maps = {one.name: one for one in nested if one.options.map_entry}
        for field in message.field:
            entry = maps.get(field.type_name.rpartition(".")[2])
            if entry is not None and field.type_name.endswith(f".{message.name}.{entry.name}"):
                while nested and (one := nested.pop(0)).name != entry.name:
                    yield from _block("message", one, self._message(one))
                yield _field(f"map<{', '.join(map(_type, entry.field))}>", field)
            elif field.proto3_optional or not field.HasField("oneof_index"):
                yield _field(self._label(field) + _type(field), field)
            elif (index := field.oneof_index) not in oneofs:
                oneofs.add(index)
                members = [
                    _field(_type(one), one)
                    for one in message.field
                    if one.HasField("oneof_index") and one.oneof_index == index
                ]
                yield from _block("oneof", message.oneof_decl[index], members)
        for one in nested:
            yield from _block("message", one, self._message(one))
        yield from self._enums_and_extensions(message)
        yield from (f"extensions {one.start} to {one.end - 1};" for one in message.extension_range)
        yield from self._reserved(message, 1)

    def _enums_and_extensions(self, scope: Any) -> Iterator[str]:
        for enum in scope.enum_type:
            values = [f"{one.name} = {one.number}{_listed(_options(one))};" for one in enum.value]
            yield from _block("enum", enum, [*values, *self._reserved(enum, 0)])
        for field in scope.extension:
            line = _field(self._label(field) + _type(field), field)
            yield f"extend {field.extendee} {{ {line} }}"

    def _label(self, field: FieldDescriptorProto) -> str:
        if field.label != field.LABEL_OPTIONAL:
            return "repeated " if field.label == field.LABEL_REPEATED else "required "
        return "optional " if field.proto3_optional or self._file.syntax in ("", "proto2") else ""

    def _reserved(self, owner: Any, past_end: int) -> Iterator[str]:
        for one in owner.reserved_range:
            yield f"reserved {one.start} to {one.end - past_end};"
        for name in owner.reserved_name:
            yield f"reserved {name if self._file.syntax == 'editions' else _quoted(name)};"


def _block(kind: str, owner: Any, lines: Iterable[str]) -> Iterator[str]:
    visibility = _VISIBILITIES.get(getattr(owner, "visibility", 0), "")
    yield f"{visibility}{kind} {owner.name} {{"
    yield from (f"  {line}" for line in (*_option_lines(owner), *lines))
    yield "}"


def _methods(service: Any) -> Iterator[str]:
    for one in service.method:
        request = f"{'stream ' * one.client_streaming}{one.input_type}"
        reply = f"{'stream ' * one.server_streaming}{one.output_type}"
        options = " ".join(_option_lines(one))
        end = f" {{ {options} }}" if options else ";"
        yield f"rpc {one.name}({request}) returns ({reply}){end}"


def _type(field: FieldDescriptorProto) -> str:
    if field.type == field.TYPE_GROUP:
        raise ValueError(f"field {field.name} is a group")
    return field.type_name or _SCALAR_NAMES[field.type]


def _field(kind: str, field: FieldDescriptorProto) -> str:
    options = [*_options(field)]
    if field.HasField("default_value"):
        value = field.default_value
        texts = {field.TYPE_STRING: _quoted(value), field.TYPE_BYTES: f'"{value}"'}
        options.append(f"default = {texts.get(field.type, value)}")
    if field.json_name:
        options.append(f"json_name = {_quoted(field.json_name)}")
    return f"{kind} {field.name} = {field.number}{_listed(options)};"


def _listed(options: Iterable[str]) -> str:
    return f" [{text}]" if (text := ", ".join(options)) else ""


def _option_lines(owner: Any) -> Iterator[str]:
    return (f"option {one};" for one in _options(owner))


def _options(owner: Any) -> Iterator[str]:
    for field, value in owner.options.ListFields():
        if not field.is_extension and field.name != "uninterpreted_option":
            for one in value if field.is_repeated else [value]:
                if field.message_type is not None:
                    text = f"{{ {text_format.MessageToString(one, as_one_line=True)} }}"
                elif field.enum_type is not None:
                    text = field.enum_type.values_by_number[one].name
                else:
                    text = _quoted(one) if isinstance(one, str) else str(one).lower()
                yield f"{field.name} = {text}"


def _quoted(text: str) -> str:
    return f'"{text_encoding.CEscape(text.encode(), False)}"'
