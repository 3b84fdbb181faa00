"""The prefix that Confluent's serializers write before a value: a zero byte, and a schema id.

A Protobuf value also has the position of its message type in the file, as a list of varints.
"""

from typing import Any, Final

from magnetar.varint import varint

ID_END: Final = 5


def schema_id_of(payload: bytes) -> int | None:
    """Return the id, if a payload starts like a prefix. No JSON or Protobuf does; Avro can."""
    if len(payload) < ID_END or payload[0] or payload[1] >= 0x80:
        return None
    return int.from_bytes(payload[1:ID_END], "big")


def id_prefix(schema_id: int) -> bytes:
    return schema_id.to_bytes(ID_END, "big")


def message_position(descriptor: Any) -> bytes:
    from google.protobuf.descriptor_pb2 import FileDescriptorProto

    scope: Any = FileDescriptorProto.FromString(descriptor.file.serialized_pb)
    types, indexes = scope.message_type, []
    for name in descriptor.full_name.removeprefix(f"{scope.package}.").split("."):
        indexes.append([one.name for one in types].index(name))
        types = types[indexes[-1]].nested_type
    numbers = [0] if indexes == [0] else [len(indexes), *indexes]
    return b"".join(varint(number << 1) for number in numbers)  # zigzag


def without_protobuf_prefix(payload: bytes) -> bytes:
    """Raises ValueError if the prefix is incomplete."""
    return payload if schema_id_of(payload) is None else split_protobuf_prefix(payload)[1]


def split_protobuf_prefix(payload: bytes) -> tuple[list[int], bytes]:
    """Return the position of the message type, and the message. Raises ValueError."""
    count, at = _varint(payload, ID_END)
    indexes = []
    for _ in range(count >> 1):
        index, at = _varint(payload, at)
        indexes.append(index >> 1)
    return indexes or [0], payload[at:]


def _varint(payload: bytes, at: int) -> tuple[int, int]:
    number = 0
    for index, byte in enumerate(payload[at : at + 5]):
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return number, at + index + 1
    raise ValueError("it starts like Confluent's prefix, but lacks the position of its type")
