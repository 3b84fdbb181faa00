"""Derives the registry's definitions from Python types."""

import json
from base64 import b64encode
from typing import Any, Final

_PRIMITIVES: Final = {
    "null": "null",
    "boolean": "boolean",
    "integer": "long",
    "number": "double",
    "string": "string",
}


def protobuf_definition(descriptor: Any) -> str:
    """Return Pulsar's definition of a message type: its file, with all that the file imports."""
    from google.protobuf.descriptor_pb2 import FileDescriptorSet

    files, pending = {}, [descriptor.file]
    while pending:
        if (file := pending.pop()).name not in files:
            files[file.name] = file
            pending += file.dependencies
    found = FileDescriptorSet()
    for name in sorted(files):
        files[name].CopyToProto(found.file.add())
    return json.dumps(
        {
            "fileDescriptorSet": b64encode(found.SerializeToString()).decode(),
            "rootMessageTypeName": descriptor.full_name,
            "rootFileDescriptorName": descriptor.file.name,
        }
    )


def avro_definition(json_schema: dict[str, Any]) -> str:
    """Describe in Avro the JSON that Pydantic's JSON Schema describes, as Pulsar's JSON type does.

    An enum becomes its values' type. What Avro cannot express becomes the empty record `Any`.
    """
    return json.dumps(_Translation(json_schema.get("$defs", {})).type_of(json_schema))


class _Translation:
    def __init__(self, definitions: dict[str, Any]) -> None:
        self._definitions = definitions
        self._names: dict[int, str] = {}
        self._aliases: set[str] = set()
        """The references that are being followed, to end a recursion without a record."""

    def type_of(self, schema: Any) -> Any:
        if not isinstance(schema, dict):
            return self._record(_ANY)
        if "$ref" in schema:
            return self._referenced(schema["$ref"].rpartition("/")[2])
        if branches := schema.get("anyOf") or schema.get("oneOf"):
            return self._union(branches)
        kind = schema.get("type")
        if kind == "array":
            return {"type": "array", "items": self.type_of(schema.get("items"))}
        if kind == "object" and "properties" not in schema:
            return {"type": "map", "values": self.type_of(schema.get("additionalProperties"))}
        if kind == "object":
            return self._record(schema)
        return (isinstance(kind, str) and _PRIMITIVES.get(kind)) or self._record(_ANY)

    def _referenced(self, name: str) -> Any:
        target = self._definitions.get(name, _ANY)
        if "properties" in target:
            return self._record(target)
        if name in self._aliases:
            return self._record(_ANY)
        self._aliases.add(name)
        found = self.type_of(target)
        self._aliases.remove(name)
        return found

    def _union(self, branches: list[Any]) -> Any:
        """Avro allows no union in a union, and only one array and one map."""
        known, found = dict(self._names), dict[str, Any]()
        for branch in map(self.type_of, branches):
            for one in branch if isinstance(branch, list) else [branch]:
                key = one if isinstance(one, str) else one.get("name", one["type"])
                if found.setdefault(key, one) != one and key in ("array", "map"):
                    self._names = known
                    return self._record(_ANY)
        ordered = sorted(found.values(), key=lambda one: one != "null")
        return ordered if len(ordered) > 1 else ordered[0]

    def _record(self, schema: dict[str, Any]) -> Any:
        if id(schema) in self._names:
            return self._names[id(schema)]
        title = "".join(one for one in schema.get("title", "") if one.isascii() and one.isalnum())
        name = title if title[:1].isupper() else f"Record{title}"
        if name in self._names.values():
            name = f"{name}_{len(self._names)}"
        self._names[id(schema)], fields = name, []
        for key, value in schema["properties"].items():
            field = {"name": key, "type": self.type_of(value)}
            if key not in schema.get("required", ()):
                field["default"] = _default_of(value, field["type"])
            fields.append(field)
        return {"type": "record", "name": name, "fields": fields}


_ANY: Final = {"title": "Any", "properties": {}}


def _default_of(schema: Any, avro_type: Any) -> object:
    """Pydantic omits a default that a factory makes. The registry only needs to know it exists."""
    if isinstance(schema, dict) and "default" in schema:
        return schema["default"]
    first = avro_type[0] if isinstance(avro_type, list) else avro_type
    empty: dict[str, object] = {
        "null": None,
        "boolean": False,
        "long": 0,
        "double": 0.0,
        "string": "",
        "array": [],
    }
    return empty.get(first if isinstance(first, str) else first["type"], {})
