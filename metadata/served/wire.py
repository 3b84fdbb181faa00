"""Encodes and decodes the frames between a metadata server and its clients.

Numbers are big-endian. Fields that a kind of frame does not use are 0::

    request: u8 kind, u64 request id, u8 flag, i64 version, u64 session id,
             u32 timeout in ms, u16 path length, path, [guard], value
    guard:   i64 version, u16 path length, path (present only if flag is 2)
    reply:   u8 kind, u64 request id, u8 code, i64 version, u64 session id,
             u32 timeout in ms, body

A connection begins with the login requests, if any, followed by HELLO. The value of HELLO is MAGIC,
and its version field holds the protocol version.
"""

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from magnetar.errors import (
    AlreadyExists,
    BadVersion,
    ConnectionLoss,
    InvalidArgument,
    InvalidFrame,
    MagnetarError,
    NotEmpty,
    NotFound,
    NotSupported,
    SessionExpired,
    Unauthorized,
)
from metadata.store import MAX_VALUE_BYTES, Guard

MAGIC: Final = b"magnetar metadata"
PROTOCOL_VERSION: Final = 1
NO_VERSION: Final = -1
NO_REQUEST: Final = 0
"""The request id in messages that the server sends on its own initiative."""

_REQUEST: Final = struct.Struct(">BQBqQIH")
_REPLY: Final = struct.Struct(">BQBqQI")
_GUARD: Final = struct.Struct(">qH")
_EPHEMERAL: Final = 1
_GUARDED: Final = 2
MAX_PATH_BYTES: Final = 0xFFFF
MAX_REQUEST_BYTES: Final = (
    _REQUEST.size + MAX_PATH_BYTES + _GUARD.size + MAX_PATH_BYTES + MAX_VALUE_BYTES
)


class RequestKind(IntEnum):
    """The type of a client's request."""

    HELLO = 1
    HEARTBEAT = 2
    GET = 3
    CREATE = 4
    PUT = 5
    DELETE = 6
    CHILDREN = 7
    WATCH = 8
    UNWATCH = 9
    CLOSE = 10
    CHALLENGE = 11
    LOGIN = 12


LOGIN_KINDS: Final = (RequestKind.CHALLENGE, RequestKind.LOGIN)


class ReplyKind(IntEnum):
    """The type of a server's message."""

    OK = 64
    ERROR = 65
    EVENT = 66


class ErrorCode(IntEnum):
    """The wire code of each exception class that the server can return."""

    INVALID_ARGUMENT = 1
    NOT_FOUND = 2
    ALREADY_EXISTS = 3
    BAD_VERSION = 4
    NOT_EMPTY = 5
    CONNECTION_LOSS = 6
    SESSION_EXPIRED = 7
    INVALID_FRAME = 8
    NOT_SUPPORTED = 9
    UNAUTHORIZED = 10


_ERRORS: Final[dict[ErrorCode, type[MagnetarError]]] = {
    ErrorCode.INVALID_ARGUMENT: InvalidArgument,
    ErrorCode.NOT_FOUND: NotFound,
    ErrorCode.ALREADY_EXISTS: AlreadyExists,
    ErrorCode.BAD_VERSION: BadVersion,
    ErrorCode.NOT_EMPTY: NotEmpty,
    ErrorCode.CONNECTION_LOSS: ConnectionLoss,
    ErrorCode.SESSION_EXPIRED: SessionExpired,
    ErrorCode.INVALID_FRAME: InvalidFrame,
    ErrorCode.NOT_SUPPORTED: NotSupported,
    ErrorCode.UNAUTHORIZED: Unauthorized,
}
_CODES: Final = {kind: code for code, kind in _ERRORS.items()}


@dataclass(frozen=True, slots=True)
class Request:
    """One frame from a client. `ephemeral` applies to CREATE, and `guard` to PUT and DELETE."""

    kind: RequestKind
    request_id: int
    path: str = ""
    value: bytes = b""
    version: int = NO_VERSION
    ephemeral: bool = False
    session_id: int = 0
    timeout_ms: int = 0
    guard: Guard | None = None


@dataclass(frozen=True, slots=True)
class Reply:
    """One frame from the server. The body is a value, a list of names, an error text or a path."""

    kind: ReplyKind
    request_id: int
    body: bytes = b""
    version: int = NO_VERSION
    code: int = 0
    session_id: int = 0
    timeout_ms: int = 0


def encode_request(request: Request) -> bytes:
    """Encode a request. Raises InvalidArgument if a path exceeds MAX_PATH_BYTES."""
    path, guard = _encode_path(request.path), b""
    flags = _EPHEMERAL if request.ephemeral else 0
    if request.guard is not None:
        flags |= _GUARDED
        guard_path = _encode_path(request.guard.path)
        guard = _GUARD.pack(request.guard.version, len(guard_path)) + guard_path
    head = _REQUEST.pack(
        request.kind, request.request_id, flags, request.version,
        request.session_id, request.timeout_ms, len(path),
    )  # fmt: skip
    return head + path + guard + request.value


def _encode_path(text: str) -> bytes:
    path = text.encode()
    if len(path) > MAX_PATH_BYTES:
        raise InvalidArgument(
            f"metadata path too long: {len(path)} bytes, the limit is {MAX_PATH_BYTES}"
        )
    return path


def decode_request(frame: memoryview) -> Request:
    """Decode a request. Raises InvalidFrame if it is malformed."""
    if not _REQUEST.size <= len(frame) <= MAX_REQUEST_BYTES:
        raise InvalidFrame(f"invalid size of a metadata request: {len(frame)} bytes")
    kind, request_id, flags, version, session_id, timeout_ms, path_length = _REQUEST.unpack_from(
        frame
    )
    guard: Guard | None = None
    try:
        if flags > _EPHEMERAL | _GUARDED:
            raise ValueError("unknown flag")
        path, end = _decode_path(frame, _REQUEST.size, path_length)
        if flags & _GUARDED:
            guard_version, guard_length = _GUARD.unpack_from(frame, end)
            guard_path, end = _decode_path(frame, end + _GUARD.size, guard_length)
            guard = Guard(guard_path, guard_version)
        return Request(
            RequestKind(kind), request_id, path, bytes(frame[end:]), version,
            bool(flags & _EPHEMERAL), session_id, timeout_ms, guard,
        )  # fmt: skip
    except (ValueError, struct.error) as error:
        raise InvalidFrame(f"malformed metadata request: {error}") from error


def _decode_path(frame: memoryview, start: int, length: int) -> tuple[str, int]:
    """Decode a path, and return it with the offset that follows it."""
    end = start + length
    if end > len(frame):
        raise ValueError("a path extends beyond the end of the frame")
    return bytes(frame[start:end]).decode(), end


def encode_reply(reply: Reply) -> bytes:
    head = _REPLY.pack(
        reply.kind, reply.request_id, reply.code, reply.version, reply.session_id,
        reply.timeout_ms,
    )  # fmt: skip
    return head + reply.body


def decode_reply(frame: memoryview) -> Reply:
    """Decode a reply. Raises InvalidFrame if it is malformed."""
    if len(frame) < _REPLY.size:
        raise InvalidFrame(
            f"truncated metadata reply: expected {_REPLY.size} bytes, got {len(frame)}"
        )
    kind, request_id, code, version, session_id, timeout_ms = _REPLY.unpack_from(frame)
    try:
        known = ReplyKind(kind)
    except ValueError as error:
        raise InvalidFrame(f"malformed metadata reply: {error}") from error
    body = bytes(frame[_REPLY.size :])
    return Reply(known, request_id, body, version, code, session_id, timeout_ms)


def encode_names(names: list[str]) -> bytes:
    """Join node names with `/`, which no name can contain."""
    return "/".join(names).encode()


def decode_names(body: bytes) -> list[str]:
    return body.decode().split("/") if body else []


def error_reply(request_id: int, error: MagnetarError) -> Reply:
    """Convert an exception to an ERROR reply. An exception class without a wire code is sent as
    ConnectionLoss.
    """
    code = _CODES.get(type(error), ErrorCode.CONNECTION_LOSS)
    return Reply(ReplyKind.ERROR, request_id, str(error).encode(), code=code)


def error_of(reply: Reply) -> MagnetarError:
    """Convert an ERROR reply to an exception. An unknown code becomes ConnectionLoss."""
    text = reply.body.decode(errors="replace")
    try:
        return _ERRORS[ErrorCode(reply.code)](text)
    except ValueError:
        return ConnectionLoss(f"unknown error code {reply.code} from the metadata server: {text}")
