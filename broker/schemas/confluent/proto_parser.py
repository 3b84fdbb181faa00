"""Parses the text of a .proto file into a descriptor. A descriptor pool then resolves its names.

Custom options stay uninterpreted, because clients do not send the files that define Confluent's.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

from google.protobuf import text_encoding, text_format
from google.protobuf.descriptor_pb2 import Edition, FieldDescriptorProto, FileDescriptorProto

MAX_TOKENS: Final = 60_000
MAX_DEPTH: Final = 31
MAX_FIELD: Final = (1 << 29) - 1
MAX_ENUM: Final = (1 << 31) - 1
SCALARS: Final = {
    name.removeprefix("TYPE_").lower(): number
    for name, number in FieldDescriptorProto.Type.items()
    if name not in ("TYPE_GROUP", "TYPE_MESSAGE", "TYPE_ENUM")
}
_LABELS: Final = {"optional": 1, "required": 2, "repeated": 3}
VISIBILITIES: Final = {"local": 1, "export": 2}
_TOKEN: Final = re.compile(
    r"""\s++|//[^\n]*+|/\*.*?\*/
    |("(?:[^"\\\n]|\\.)*+"|'(?:[^'\\\n]|\\.)*+'|\.?\d(?:[eE][-+]|[\w.])*+|[\w.]++|/(?!\*)|[^"'/])""",
    re.ASCII | re.DOTALL | re.VERBOSE,
)
_NAME: Final = re.compile(r"\.?[A-Za-z_][\w.]*", re.ASCII)


def parse_proto(text: str) -> FileDescriptorProto:
    """Parse the text of a .proto file. Raises ValueError, with the line of the problem."""
    parser = _Parser(text.removeprefix("\ufeff"))
    try:
        return parser.file()
    except (ValueError, text_format.ParseError) as error:
        raise ValueError(f"line {parser.line}: {error}") from None


def camel_case(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(one[:1].upper() + one[1:] for one in others)


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._tokens: list[tuple[str, int]] = []
        """The remaining tokens with their positions, the next one last."""
        self._at = 0
        self._file = FileDescriptorProto()

    @property
    def line(self) -> int:
        return self._text.count("\n", 0, self._at) + 1

    def file(self) -> FileDescriptorProto:
        self._split(self._text)
        file = self._file
        while self._tokens:
            if self._type(file.message_type, file.enum_type, 1):
                continue
            word = self._next()
            if word == "service":
                self._service(file.service.add())
            elif word == "extend":
                self._extend(file)
            elif word != ";":
                self._declaration(word)
                self._expect(";")
        return file

    def _split(self, text: str) -> None:
        while self._at < len(text):
            if not (match := _TOKEN.match(text, self._at)):
                raise ValueError("a string or comment does not end")
            if match[1]:
                self._tokens.append((match[1], self._at))
            if len(self._tokens) > MAX_TOKENS:
                raise ValueError(f"the file has more than {MAX_TOKENS:,} tokens")
            self._at = match.end()
        self._tokens.reverse()

    def _declaration(self, word: str) -> None:
        file = self._file
        if word == "syntax":
            self._expect("=")
            file.syntax = self._string()
        elif word == "edition":
            self._expect("=")
            file.syntax = "editions"
            file.edition = Edition.Value(f"EDITION_{self._string()}")
        elif word == "package":
            file.package = self._name()
        elif word == "import":
            if file.edition >= Edition.EDITION_2024 and self._accept("option"):
                file.option_dependency.append(self._string())
                return
            if self._accept("public"):
                file.public_dependency.append(len(file.dependency))
            self._accept("weak")
            file.dependency.append(self._string())
        elif word == "option":
            self._option(file)
        else:
            raise ValueError(f"expected a declaration, but found {word!r}")

    def _body(self, owner: Any) -> Iterator[None]:
        """Yield before each statement in braces, other than the options."""
        self._expect("{")
        while not self._accept("}"):
            if self._accept("option"):
                self._option(owner)
                self._expect(";")
            elif not self._accept(";"):
                yield

    def _type(self, messages: Any, enums: Any, depth: int) -> bool:
        """Parse a message or an enum, if one is next."""
        visibility = None
        is_field = len(self._tokens) > 2 and self._tokens[-3][0] == "="
        if (
            self._file.edition >= Edition.EDITION_2024
            and self._peek() in VISIBILITIES
            and not is_field
        ):
            visibility = VISIBILITIES[self._next()]
        if self._accept("message"):
            self._message(messages.add(visibility=visibility), depth)
        elif self._accept("enum"):
            self._enum(enums.add(visibility=visibility))
        elif visibility:
            raise ValueError(f"expected a message or an enum, but found {self._next()!r}")
        else:
            return False
        return True

    def _message(self, message: Any, depth: int) -> None:
        if depth > MAX_DEPTH:
            raise ValueError(f"messages are nested more than {MAX_DEPTH} levels deep")
        message.name = self._name()
        for _ in self._body(message):
            if self._type(message.nested_type, message.enum_type, depth + 1):
                continue
            if self._accept("extend"):
                self._extend(message)
            elif self._accept("reserved"):
                self._reserved(message, MAX_FIELD, 1)
            elif self._accept("extensions"):
                self._ranges(message.extension_range, MAX_FIELD, 1)
                self._options_and_end(message.extension_range[-1])
            elif self._accept("oneof"):
                oneof = message.oneof_decl.add(name=self._name())
                for _ in self._body(oneof):
                    self._field(message.field.add(oneof_index=len(message.oneof_decl) - 1), None)
            else:
                self._field(message.field.add(), message)
        for field in message.field:
            if field.proto3_optional:
                field.oneof_index = len(message.oneof_decl)
                message.oneof_decl.add(name=f"_{field.name}")

    def _extend(self, scope: Any) -> None:
        extendee = self._name()
        for _ in self._body(FileDescriptorProto()):
            self._field(scope.extension.add(extendee=extendee), None)

    def _field(self, field: Any, message: Any) -> None:
        word, entry = self._name(), None
        field.label = _LABELS.get(word, _LABELS["optional"])
        if word in _LABELS:
            if word == "optional" and self._file.syntax == "proto3":
                field.proto3_optional = True
            word = self._name()
        if word == "group":
            raise ValueError("groups are not supported in text; use a nested message")
        if word == "map" and message is not None and self._accept("<"):
            entry = message.nested_type.add(options={"map_entry": True})
            for number, (name, end) in enumerate((("key", ","), ("value", ">")), 1):
                _set_type(entry.field.add(name=name, number=number, label=1), self._name())
                self._expect(end)
        field.name = self._name()
        if entry is not None:
            field.label = _LABELS["repeated"]
            word = entry.name = camel_case(f"_{field.name}_entry")
        _set_type(field, word)
        self._expect("=")
        field.number = self._integer()
        self._options_and_end(field)

    def _enum(self, enum: Any) -> None:
        enum.name = self._name()
        for _ in self._body(enum):
            if self._accept("reserved"):
                self._reserved(enum, MAX_ENUM, 0)
            else:
                value = enum.value.add(name=self._name())
                self._expect("=")
                value.number = self._integer()
                self._options_and_end(value)

    def _service(self, service: Any) -> None:
        service.name = self._name()
        for _ in self._body(service):
            self._expect("rpc")
            method = service.method.add(name=self._name())
            for side, part in (("client", "input"), ("server", "output")):
                if side == "server":
                    self._expect("returns")
                self._expect("(")
                if self._accept("stream"):
                    setattr(method, f"{side}_streaming", True)
                setattr(method, f"{part}_type", self._name())
                self._expect(")")
            if not self._accept(";"):
                for _ in self._body(method):
                    self._expect("option")

    def _reserved(self, owner: Any, highest: int, past_end: int) -> None:
        if self._peek()[:1] in "-0123456789":
            self._ranges(owner.reserved_range, highest, past_end)
        else:
            for _ in self._list():
                is_quoted = self._peek()[:1] in "\"'"
                owner.reserved_name.append(self._string() if is_quoted else self._name())
        self._expect(";")

    def _ranges(self, ranges: Any, highest: int, past_end: int) -> None:
        for _ in self._list():
            start = end = self._integer()
            if self._accept("to"):
                end = highest if self._accept("max") else self._integer()
            ranges.add(start=start, end=end + past_end)

    def _options_and_end(self, owner: Any) -> None:
        if self._accept("["):
            for _ in self._list():
                self._option(owner)
            self._expect("]")
        self._expect(";")

    def _option(self, owner: Any) -> None:
        name = ""
        while not self._accept("="):
            name += self._next()
        if isinstance(owner, FieldDescriptorProto) and name == "json_name":
            owner.json_name = self._string()
        elif isinstance(owner, FieldDescriptorProto) and name == "default":
            owner.default_value = self._default(owner)
        elif "(" in name:
            custom = owner.options.uninterpreted_option.add(aggregate_value=self._value())
            custom.name.add(name_part=name, is_extension=False)
        else:
            nested = name.replace(".", " { ")
            text_format.Merge(f"{nested}: {self._value()}{' }' * name.count('.')}", owner.options)

    def _default(self, field: FieldDescriptorProto) -> str:
        if field.type == SCALARS["string"] and not field.type_name:
            return self._string()
        if field.type == SCALARS["bytes"]:
            return str(text_encoding.CEscape(self._bytes(), False))
        if field.type_name or field.type in (SCALARS["float"], SCALARS["double"], SCALARS["bool"]):
            return self._value().replace(" ", "")
        return str(self._integer())

    def _value(self) -> str:
        """Return the text of a constant, or of a message in braces."""
        parts, depth = list[str](), 0
        while depth or not parts or self._peek() not in (";", ",", "]"):
            parts.append(token := self._next())
            depth += (token == "{") - (token == "}")
        return " ".join(parts).replace("- ", "-", parts[0] == "-")

    def _list(self) -> Iterator[None]:
        yield
        while self._accept(","):
            yield

    def _integer(self) -> int:
        sign, token = -1 if self._accept("-") else 1, self._next()
        if not re.fullmatch(r"0[xX][0-9a-fA-F]{1,16}|\d{1,22}", token):
            raise ValueError(f"expected a number, but found {token!r}")
        return sign * int(token, 8 if token[0] == "0" and token.isdigit() else 0)

    def _string(self) -> str:
        return self._bytes().decode()

    def _bytes(self) -> bytes:
        parts = []
        while self._peek().startswith(('"', "'")):
            token = self._next()
            if not re.fullmatch(r"""(?:[^\\]|\\[abfnrtvxuU0-7\\'"])*+""", token):
                raise ValueError(f"invalid escape in {token}")
            parts.append(text_encoding.CUnescape(token[1:-1]))
        if not parts:
            raise ValueError(f"expected a string, but found {self._next()!r}")
        return b"".join(parts)

    def _name(self) -> str:
        if not _NAME.fullmatch(token := self._next()):
            raise ValueError(f"expected a name, but found {token!r}")
        return token

    def _expect(self, wanted: str) -> None:
        if (token := self._next()) != wanted:
            raise ValueError(f"expected {wanted!r}, but found {token!r}")

    def _accept(self, wanted: str) -> bool:
        return self._peek() == wanted and bool(self._next())

    def _peek(self) -> str:
        return self._tokens[-1][0] if self._tokens else ""

    def _next(self) -> str:
        if not self._tokens:
            raise ValueError("the file ends too early")
        token, self._at = self._tokens.pop()
        return token


def _set_type(field: Any, name: str) -> None:
    if name in SCALARS:
        field.type = SCALARS[name]
    else:
        field.type_name = name
