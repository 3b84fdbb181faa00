"""Shows a payload as JSON, text or hexadecimal digits, within a limit on its length."""

import codecs
import json
import re
from typing import Final, NamedTuple

from magnetar.admin.topic_values import StoredMessage
from magnetar.escapes import escaped_text

FORMATS: Final = ("auto", "json", "text", "hex")
MAX_JSON_BYTES: Final = 64 << 10
"""A longer payload is not parsed to find out whether it is JSON."""
HEX_COLUMNS: Final = 16
_JSON_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[{}\[\],:]|[^\s{}\[\],:]+')


class Payload(NamedTuple):
    text: str
    format: str
    """The format that was used. A payload that is not JSON is shown as text instead."""
    is_shortened: bool


def payload_of(
    message: StoredMessage, wanted: str, max_characters: int, indent: bool = True
) -> Payload:
    """Format a payload. "auto" shows invalid UTF-8 as digits, and JSON indented if `indent`.

    "auto" and "json" show what the message's schema has decoded, if anything.
    """
    if message.decoded is not None and wanted in ("auto", "json"):
        data = message.decoded.encode()
        return format_payload(data, len(data), wanted, max_characters, indent)
    return format_payload(message.data, message.data_bytes, wanted, max_characters, indent)


def format_payload(
    data: bytes, size_bytes: int, wanted: str, max_characters: int, indent: bool = True
) -> Payload:
    """Like `payload_of`, for the first bytes of a payload of `size_bytes`."""
    is_whole = len(data) == size_bytes
    shown, text = wanted, None
    is_indented = wanted == "json" or (wanted == "auto" and indent)
    if is_indented and is_whole and len(data) <= MAX_JSON_BYTES:
        shown, text = "json", _indented(data, max_characters)
    if text is None:
        is_hex = wanted == "hex" or (wanted == "auto" and not _is_text(data[:max_characters]))
        limit = max_characters // 4 if is_hex else 4 * max_characters
        data, is_whole = data[:limit], size_bytes <= min(limit, len(data))
        shown, text = ("hex", _hex(data)) if is_hex else ("text", _text(data, is_whole))
    text = escaped_text(text.replace("\r\n", "\n"))
    return Payload(text[:max_characters], shown, not is_whole or len(text) > max_characters)


def _is_text(data: bytes) -> bool:
    try:
        codecs.getincrementaldecoder("utf-8")().decode(data)
    except UnicodeDecodeError:
        return False
    return b"\0" not in data


def _text(data: bytes, is_whole: bool) -> str:
    return codecs.getincrementaldecoder("utf-8")("backslashreplace").decode(data, is_whole)


def _indented(data: bytes, max_characters: int) -> str | None:
    """Indent a JSON document token by token, which keeps its numbers and repeated keys as sent."""
    try:
        source = data.decode("utf-8-sig")
        json.loads(source)
    except ValueError, RecursionError:
        return None
    parts, depth, length = [], 0, 0
    for match in _JSON_TOKEN.finditer(source):
        token = match[0]
        depth += (token in ("{", "[")) - (token in ("}", "]"))
        if token in ("{", "[", ","):
            token += "\n" + "  " * depth
        elif token in ("}", "]"):
            token = "\n" + "  " * depth + token
        parts.append(": " if token == ":" else token)
        if (length := length + len(token)) > max_characters:
            break
    return "".join(parts)


def _hex(data: bytes) -> str:
    lines = []
    for start in range(0, len(data), HEX_COLUMNS):
        row = data[start : start + HEX_COLUMNS]
        letters = "".join(chr(one) if 32 <= one < 127 else "." for one in row)
        lines.append(f"{start:04x}  {row.hex(' ', -2):<39}  {letters}")
    return "\n".join(lines)
