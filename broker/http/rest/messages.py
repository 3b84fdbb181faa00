"""Stored messages as Pulsar hands them out: the payload is the body, the rest are headers.

Pulsar's Java client finds headers only in this spelling.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Final

from aiohttp import web

from broker.http.rest.models import Position
from broker.http.rest.route import BYTES
from magnetar.admin.topic_values import StoredMessage
from magnetar.enums import InitialPosition
from magnetar.errors import MessageTooLarge
from magnetar.message_id import MessageId
from magnetar.topic import TopicName

END: Final = MessageId.latest.ledger_id
MAX_HEADER_BYTES: Final = 65_000
"""Python's HTTP client refuses a response with a line of more than 64 KiB."""


def message_response(message: StoredMessage) -> web.Response:
    """Raises MessageTooLarge for one whose payload administration cuts."""
    if message.data_bytes > len(message.data):
        raise MessageTooLarge(
            f"message {message.message_id} has {message.data_bytes} bytes, and administration shows"
            f" {len(message.data)}; read it with a reader"
        )
    published = datetime.fromtimestamp(message.publish_timestamp / 1_000, UTC)
    headers = {
        "X-Pulsar-Message-ID": f"{message.message_id.ledger_id}:{message.message_id.entry_id}",
        "X-Pulsar-publish-time": published.isoformat(timespec="milliseconds"),
        "X-Pulsar-sequence-id": str(message.sequence_id),
        "X-Magnetar-Batch-Index": str(message.message_id.batch_index),
        **_property_headers(message.properties),
        **_key_headers(message.partition_key),
    }
    return web.Response(
        body=message.data, status=HTTPStatus.OK, content_type=BYTES, headers=headers
    )


def _property_headers(properties: Mapping[str, str]) -> dict[str, str]:
    """Return the properties that fit into a header, and the number of the others."""
    shown, remaining = {}, MAX_HEADER_BYTES
    for name, value in properties.items():
        if (size := len(json.dumps(name)) + len(json.dumps(value)) + len(": , ")) <= remaining:
            shown[name] = value
            remaining -= size
    headers = {"X-Pulsar-PROPERTY": json.dumps(shown)}
    if omitted := len(properties) - len(shown):
        headers["X-Magnetar-Omitted-Properties"] = str(omitted)
    return headers


def _key_headers(key: str | None) -> dict[str, str]:
    if key is None:
        return {}
    plain = key.isascii() and key.isprintable()
    shown = key if plain else b64encode(key.encode()).decode()
    if len(shown) > MAX_HEADER_BYTES:
        return {"X-Magnetar-Omitted-Key": "true"}
    return {
        "X-Pulsar-partition-key": shown,
        "X-Pulsar-partition-key-b64-encoded": str(not plain).lower(),
    }


def position_of(message_id: MessageId | None) -> Position:
    """None: -1:-1, before the first message."""
    found = message_id or MessageId.earliest
    return Position(
        ledger_id=found.ledger_id,
        entry_id=found.entry_id,
        partition_index=found.partition,
        batch_index=found.batch_index,
    )


def place_of(position: Position | None, topic: str) -> MessageId | InitialPosition:
    """None: behind the last message."""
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
