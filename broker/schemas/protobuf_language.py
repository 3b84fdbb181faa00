"""Pulsar's type PROTOBUF_NATIVE, which is defined by a `FileDescriptorSet` and a message name.

Confluent's clients register a whole file. Its definition has an empty message name.
"""

from base64 import b64decode
from graphlib import TopologicalSorter
from itertools import chain
from typing import Any, Self, override

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.unknown_fields import UnknownFieldSet

from broker.schemas.language import Mismatch, Parsed, Steps, at_field
from broker.schemas.logical_values import protobuf_value
from broker.schemas.protobuf_changes import (
    WITHOUT_FIELDS,
    changes_refused_by_confluent,
    misread_fields,
)
from magnetar.confluent_prefix import message_position, split_protobuf_prefix


class ProtobufDefinition(Parsed):
    """A parsed Protobuf schema: one root message, or all messages of a file."""

    def __init__(self, document: Any) -> None:
        if not {"fileDescriptorSet", "rootMessageTypeName"} <= set(document):
            raise ValueError("expected an object with fileDescriptorSet and rootMessageTypeName")
        encoded = b64decode(document["fileDescriptorSet"])
        files = {one.name: one for one in descriptor_pb2.FileDescriptorSet.FromString(encoded).file}
        self._pool = descriptor_pool.DescriptorPool()
        imports = {name: one.dependency for name, one in files.items()}
        for name in TopologicalSorter(imports).static_order():
            if name not in files:
                raise ValueError(f"fileDescriptorSet lacks the imported file {name!r}")
            self._pool.AddSerializedFile(files[name].SerializeToString())
        self._syntaxes = {name: one.syntax for name, one in files.items()}
        self._root: Any = None
        self._file = files.get(str(document.get("rootFileDescriptorName")))
        if root := document["rootMessageTypeName"]:
            self._root = self._pool.FindMessageTypeByName(root)
            self._messages = [self._root]
        else:
            file = self._pool.FindFileByName(document["rootFileDescriptorName"])
            self._messages = [*file.message_types_by_name.values()]
            for one in self._messages:  # grows by the nested types
                self._messages += [n for n in one.nested_types if not n.GetOptions().map_entry]

    @override
    def why_unreadable(self, writer: Self, steps: Steps) -> str:
        if self._root and writer._root and self._root.full_name != writer._root.full_name:
            return f"message {writer._root.full_name} is read as {self._root.full_name}"
        pending: list[tuple[Any, Any, tuple[str, ...]]] = []
        for one in self._messages if self._root else writer._messages:
            steps.take()
            try:
                reads = self._pool.FindMessageTypeByName(one.full_name)
                pending.append((reads, writer._pool.FindMessageTypeByName(one.full_name), ()))
            except KeyError:
                return f"only one of the two has the message {one.full_name}"
        seen = {(reads.full_name, writes.full_name) for reads, writes, _ in pending}
        while pending:
            reads, writes, path = pending.pop()
            steps.take(max(len(reads.fields), len(writes.fields)) * (1 + len(path) // 50))
            problems = misread_fields(reads, writes, seen, steps)
            if not self._root and not writer._root:
                syntaxes = self._syntaxes[reads.file.name], writer._syntaxes[writes.file.name]
                problems = chain(problems, changes_refused_by_confluent(reads, writes, syntaxes))
            for name, problem in problems:
                return at_field((*path, name), problem)
            for field in reads.fields:
                written = writes.fields_by_number.get(field.number)
                if written is not None and field.message_type is not None:
                    pair = field.message_type, written.message_type
                    if (names := (pair[0].full_name, pair[1].full_name)) not in seen:
                        seen.add(names)
                        pending.append((*pair, (*path, field.name)))
        return ""

    @override
    def decode(self, payload: bytes, steps: Steps) -> object:
        return _fields_of(message_factory.GetMessageClass(self._root).FromString(payload), steps)

    @override
    def decode_prefixed(self, payload: bytes, steps: Steps) -> object:
        assert self._file is not None
        indexes, content = split_protobuf_prefix(payload)
        names, types = [self._file.package], self._file.message_type
        for index in indexes:
            names.append(types[index].name)
            types = types[index].nested_type
        found = self._pool.FindMessageTypeByName(".".join(filter(None, names)))
        message = message_factory.GetMessageClass(found).FromString(content)
        if len(UnknownFieldSet(message)):
            raise ValueError("the payload has fields that its own schema lacks")
        return _fields_of(message, steps)

    @override
    def encode(self, value: Any, steps: Steps) -> bytes:
        try:
            message = message_factory.GetMessageClass(self._first_message())()
            if not isinstance(value, dict):
                raise TypeError("expected an object")
            json_format.ParseDict(value, message, descriptor_pool=self._pool)
            return bytes(message.SerializeToString())
        except Exception as error:  # the library raises many kinds for a wrong value
            raise Mismatch(str(error).partition("\n")[0]) from None

    @override
    def position(self) -> bytes:
        return message_position(self._first_message())

    def _first_message(self) -> Any:
        """Return the root message, or else the one that Confluent's tools take by default."""
        if self._root or self._file is None:
            return self._root
        names = filter(None, [self._file.package, self._file.message_type[0].name])
        return self._pool.FindMessageTypeByName(".".join(names))


def _fields_of(message: Any, steps: Steps) -> dict[str, object]:
    """Convert a message with its default values. `json_format` has no limit on its work."""
    found: dict[str, object] = {}
    for field in message.DESCRIPTOR.fields:
        steps.take()
        if field.has_presence and not message.HasField(field.name):
            continue
        value = getattr(message, field.name)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            item = field.message_type.fields_by_name["value"]
            found[field.name] = {key: _value_of(item, value[key], steps) for key in value}
        elif field.is_repeated:
            found[field.name] = [_value_of(field, one, steps) for one in value]
        else:
            found[field.name] = _value_of(field, value, steps)
    return found


def _value_of(field: Any, value: Any, steps: Steps) -> object:
    steps.take()
    if field.type == FieldDescriptor.TYPE_ENUM and value in field.enum_type.values_by_number:
        return field.enum_type.values_by_number[value].name
    if (kind := field.message_type) is None:
        return value
    if not kind.fields and kind.full_name.startswith(WITHOUT_FIELDS):
        return protobuf_value(kind.full_name, value.SerializeToString())
    return _fields_of(value, steps)
