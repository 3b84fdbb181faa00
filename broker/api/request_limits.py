"""Size limits for consumer names, producer properties and error texts."""

from collections.abc import Mapping
from typing import Final

from magnetar.errors import InvalidArgument

MAX_CONSUMER_NAME_BYTES: Final = 1_024
MAX_PRODUCER_PROPERTIES_BYTES: Final = 64 << 10
MAX_ERROR_CHARACTERS: Final = 4_000


def check_consumer_name(name: str) -> None:
    """Raise InvalidArgument if the consumer name is too long.

    The length is limited because the name appears in statistics and logs.
    """
    if (size := len(name.encode())) > MAX_CONSUMER_NAME_BYTES:
        raise InvalidArgument(
            f"the consumer name is too long: it has {size:,} bytes; use at most"
            f" {MAX_CONSUMER_NAME_BYTES:,}"
        )


def check_producer_properties(properties: Mapping[str, str]) -> None:
    """Raise InvalidArgument if the properties are too large to keep in memory for each producer."""
    size = 0
    for name in properties:
        size += len(name.encode()) + len(properties[name].encode())
        if size > MAX_PRODUCER_PROPERTIES_BYTES:
            raise InvalidArgument(
                f"the producer's properties have more than {MAX_PRODUCER_PROPERTIES_BYTES:,}"
                " bytes; shorten them"
            )


def shortened(error: str, max_characters: int = MAX_ERROR_CHARACTERS) -> str:
    """Shorten a long error text by removing its middle, which usually quotes the request.

    The problem at the start and the remedy at the end remain.
    """
    if len(error) <= max_characters:
        return error
    half = max_characters // 2
    return f"{error[:half]} [{len(error) - 2 * half:,} characters left out] {error[-half:]}"
