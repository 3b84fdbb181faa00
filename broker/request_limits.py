"""Limits on what clients send beside messages, and on how much of it an error repeats."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from magnetar.errors import InvalidArgument

MAX_CONSUMER_NAME_BYTES: Final = 1_024
MAX_PRODUCER_PROPERTIES_BYTES: Final = 64 << 10
MAX_ERROR_CHARACTERS: Final = 4_000


def check_consumer_name(name: str) -> None:
    """Statistics and logs repeat it. Raises InvalidArgument."""
    if (size := len(name.encode())) > MAX_CONSUMER_NAME_BYTES:
        raise InvalidArgument(
            f"the consumer name has {size:,} bytes; use at most {MAX_CONSUMER_NAME_BYTES:,}"
        )


def check_producer_properties(properties: Mapping[str, str]) -> None:
    """They stay in memory while the producer is open. Raises InvalidArgument."""
    size = 0
    for name in properties:
        size += len(name.encode()) + len(properties[name].encode())
        if size > MAX_PRODUCER_PROPERTIES_BYTES:
            raise InvalidArgument(
                f"the producer's properties have more than {MAX_PRODUCER_PROPERTIES_BYTES:,}"
                " bytes; shorten them"
            )


def shortened(error: str) -> str:
    """Cut the middle out of a long error text, where it quotes the request. The problem at its
    start and the remedy at its end remain."""
    if len(error) <= MAX_ERROR_CHARACTERS:
        return error
    half = MAX_ERROR_CHARACTERS // 2
    return f"{error[:half]} [{len(error) - 2 * half:,} characters left out] {error[-half:]}"
