"""Converts messages and positions to Pulsar's REST format.

The payload is the response body, and the metadata are headers. Pulsar's Java client needs the
header names in exactly this spelling.
"""

import json
from base64 import b64encode
from collections.abc import Mapping
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Final

from aiohttp import web

from broker.protocols.http.rest.models import Position
from broker.protocols.http.rest.route import BYTES
from magnetar.admin.topic_values import StoredMessage
from magnetar.enums import InitialPosition
from magnetar.errors import MessageTooLarge
from magnetar.message_id import MessageId
from magnetar.topic import TopicName

END: Final = MessageId.latest.ledger_id
MAX_HEADER_BYTES: Final = 65_000
"""Maximum size of a header value. Python's HTTP client rejects lines above 64 KiB."""


def message_response(message: StoredMessage) -> web.Response:
    """Build the response for a message. Raises MessageTooLarge if its payload was truncated."""
    if message.data_bytes > len(message.data):
        raise MessageTooLarge(
            f"message {message.message_id} is too large to return: it has {message.data_bytes}"
            f" bytes, the limit is {len(message.data)}; read it with a reader"
        )
    published = datetime.fromtimestamp(message.publish_timestamp / 1_000, UTC)
    headers = {
        "X-Pulsar-Message-ID": f"{message.message_id.ledger_id}:{message.message_id.entry_id}",
        "X-Pulsar-publish-time": published.isoformat(timespec="milliseconds"),
        "X-Pulsar-sequence-id": str(message.sequence_id),
        "X-Magnetar-Batch-Index": str(message.message_id.batch_index),
        **property_headers(message.properties),
        **key_headers(message.partition_key),
    }
    if message.offset is not None:
        headers["X-Magnetar-Offset"] = str(message.offset)
    return web.Response(
        body=message.data, status=HTTPStatus.OK, content_type=BYTES, headers=headers
    )


def property_headers(properties: Mapping[str, str]) -> dict[str, str]:
    """Return the HTTP headers for a message's properties.

    One header holds the properties as JSON. If some properties do not fit, a second header says how
    many were left out.
    """
    shown, remaining = {}, MAX_HEADER_BYTES
    for name, value in properties.items():
        if (size := len(json.dumps(name)) + len(json.dumps(value)) + len(": , ")) <= remaining:
            shown[name] = value
            remaining -= size
    headers = {"X-Pulsar-PROPERTY": json.dumps(shown)}
    if omitted := len(properties) - len(shown):
        headers["X-Magnetar-Omitted-Properties"] = str(omitted)
    return headers


def key_headers(key: str | None) -> dict[str, str]:
    """Return the HTTP headers for a message's key, which is in Base64 unless it is plain ASCII."""
    if key is None:
        return {}
    plain = key.isascii() and key.isprintable() and key == key.strip()
    shown = key if plain else b64encode(key.encode()).decode()
    if len(shown) > MAX_HEADER_BYTES:
        return {"X-Magnetar-Omitted-Key": "true"}
    return {
        "X-Pulsar-partition-key": shown,
        "X-Pulsar-partition-key-b64-encoded": str(not plain).lower(),
    }


def position_of(message_id: MessageId | None) -> Position:
    """Convert a message id to a position. None becomes -1:-1, which is before the first message."""
    found = message_id or MessageId.earliest
    return Position(
        ledger_id=found.ledger_id,
        entry_id=found.entry_id,
        partition_index=found.partition,
        batch_index=found.batch_index,
    )


def place_of(position: Position | None, topic: str) -> MessageId | InitialPosition:
    """Convert a REST position to a message id or an `InitialPosition`.

    None means the end of the topic.
    """
    if position is None or position.ledger_id == END:
        return InitialPosition.Latest
    if position.ledger_id < 0:
        return InitialPosition.Earliest
    # Pulsar's tools name the partition in the path only.
    partition = position.partition_index
    return MessageId(
        TopicName.parse(topic).partition if partition < 0 else partition,
        position.ledger_id,
        max(position.entry_id, 0),
        position.batch_index,
    )
