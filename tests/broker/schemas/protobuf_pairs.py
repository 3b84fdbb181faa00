"""Generates pairs of .proto files, and finds out with protobuf whether one reads the other."""

import json
from base64 import b64decode
from dataclasses import dataclass, replace
from random import Random

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessages

_TYPES = [
    ["int32", "int64", "uint32", "uint64", "bool", "Size", "sint32", "sint64"],
    ["fixed32", "sfixed32", "float", "fixed64", "sfixed64", "double"],
    ["string", "bytes"],
    ["Line", "Copy", "Other"],
]
_SYNTAXES = ['syntax = "proto2"', 'syntax = "proto3"', 'edition = "2023"', 'edition = "2024"']
_FORMS = ["plain", "optional", "required", "repeated", "map", "special", *["one", "two"] * 2]


@dataclass(frozen=True)
class _Field:
    name: str
    number: int
    type: str
    form: str


def pair(seed):
    """Return the text of a file with the message `Order`, before and after one or two changes."""
    random = Random(seed)

    def new_field(number):
        kind = random.choice(random.choice(_TYPES))
        return _Field(f"f{number}", number, kind, random.choice(_FORMS))

    syntax, fields = random.choice(_SYNTAXES), [new_field(n) for n in range(1, 5)]
    old = _text(syntax, fields)
    for number in range(5, random.randint(6, 7)):
        one = fields.pop(random.randrange(len(fields)))
        match random.randrange(10):
            case 0:
                fields += random.choice([[], [one, new_field(number)]])
            case 1:
                fields.append(replace(one, name=f"renamed{number}"))
            case 2:
                syntax = random.choice(_SYNTAXES)
                fields.append(one)
            case 3 | 4 | 5:
                similar = next(group for group in _TYPES if one.type in group)
                kinds = random.choice([similar, similar, *_TYPES])
                fields.append(replace(one, type=random.choice(kinds)))
            case _:
                fields.append(replace(one, form=random.choice(_FORMS)))
    return old, _text(syntax, fields)


def _text(syntax, fields):
    lines = [_line(syntax, one) for one in fields if one.form not in ("one", "two")]
    for oneof in ("one", "two"):
        if members := [f"{x.type} {x.name} = {x.number};" for x in fields if x.form == oneof]:
            lines.append(f"oneof {oneof} {{ {' '.join(members)} }}")
    label = "optional" * ("proto2" in syntax)
    return (
        f"{syntax}; message Order {{ {' '.join(lines)} }} enum Size {{ NONE = 0; SMALL = 1; }}"
        f" message Line {{ {label} double n = 1; }} message Copy {{ {label} double m = 1; }}"
        f" message Other {{ {label} float n = 1; }}"
    )


def _line(syntax, field):
    kind, form, is_message = field.type, field.form, field.type in _TYPES[-1]
    label, option = "optional" * ("proto2" in syntax), ""
    if form == "map":
        label, kind = "", f"map<int32, {kind}>"
    elif form == "repeated":
        label = form
    elif form == "special" and "proto3" not in syntax and not is_message:
        default = {"bool": "true", "Size": "SMALL", "string": '"d"', "bytes": '"d"'}.get(kind, 5)
        option = f"default = {default}"
    elif "edition" in syntax:
        option = {
            "required": "features.field_presence = LEGACY_REQUIRED",
            "plain": "features.field_presence = IMPLICIT" * (not is_message),
            "special": "features.message_encoding = DELIMITED",
        }.get(form, "")
    elif form == "optional" or (form == "required" and "proto2" in syntax):
        label = form
    return f"{label} {kind} {field.name} = {field.number}{f' [{option}]' * bool(option)};"


def _class_of(schema):
    files = FileDescriptorSet.FromString(
        b64decode(json.loads(schema.definition)["fileDescriptorSet"])
    )
    return GetMessages(files.file)["Order"]


def _sample(field):
    """Return a value that fits all types with the same encoding."""
    if field.message_type is not None:
        return {one.name: _sample(one) for one in field.message_type.fields}
    is_signed = field.type in (field.TYPE_SINT32, field.TYPE_SINT64)
    others = {field.TYPE_STRING: "x", field.TYPE_BYTES: b"x", field.TYPE_BOOL: True}
    return others.get(field.type, -1 if is_signed else 1)


def _is_map(field):
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _samples(kind):
    """Yield a message with only the required fields, and full ones with each choice of oneofs."""
    values = {}
    for one in kind.DESCRIPTOR.fields:
        if _is_map(one):
            values[one] = dict.fromkeys([1, 2], _sample(one)["value"])
        else:
            values[one] = [_sample(one)] * 2 if one.is_repeated else _sample(one)
    yield kind(**{one.name: value for one, value in values.items() if one.is_required})
    for last in [(x, y) for x in values for y in values]:  # the last member of a oneof stays
        order = [*(one for one in values if one not in last), *last]
        yield kind(**{one.name: values[one] for one in order})


def _values(message, field):
    value = getattr(message, field.name)
    if _is_map(field):
        return [(key, value[key]) for key in sorted(value)]
    return [*value] if field.is_repeated else [value]


def _is_same(found, meant):
    if isinstance(found, tuple) and isinstance(meant, tuple):
        return all(map(_is_same, found, meant, strict=True))
    if not isinstance(found, Message) or not isinstance(meant, Message):
        found, meant = (x.encode() if isinstance(x, str) else x for x in (found, meant))
        return type(found) in (int, bool, type(meant)) and found == meant
    for written in meant.DESCRIPTOR.fields:
        read = found.DESCRIPTOR.fields_by_number.get(written.number)
        if read is None or (written.has_presence and not meant.HasField(written.name)):
            continue
        values, expected = _values(found, read), _values(meant, written)
        is_omitted = not written.has_presence and not any(expected)
        if is_omitted and (not expected or not any(values)):
            continue
        if read.has_presence and not found.HasField(read.name):
            return False
        if len(values) != len(expected) or not all(map(_is_same, values, expected, strict=True)):
            return False
    return True


def is_read_correctly(reader, writer):
    reads = _class_of(reader)
    for meant in _samples(_class_of(writer)):
        try:
            found = reads.FromString(meant.SerializeToString())
        except DecodeError:
            return False
        if not found.IsInitialized() or not _is_same(found, meant):
            return False
    return True
