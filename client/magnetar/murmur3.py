"""Key hashes that match those of Pulsar's clients. They have 31 bits and are never negative."""

from functools import lru_cache
from typing import Final

import mmh3

from magnetar.errors import InvalidArgument

POSITIVE: Final = 0x7FFF_FFFF
REMEMBERED_KEYS: Final = 10_000


def murmur3_32(key: str) -> int:
    """Return the MurmurHash3 (x86, 32 bits, seed 0) of the key in UTF-8.

    Raises InvalidArgument if the key is not valid Unicode.
    """
    try:
        return mmh3.hash(key.encode(), 0, False) & POSITIVE
    except UnicodeEncodeError as error:
        raise InvalidArgument(f"the key {key!r} is not valid Unicode") from error


@lru_cache(REMEMBERED_KEYS)
def java_string_hash(key: str) -> int:
    """Return Java's `String.hashCode` of the key, computed over its UTF-16 code units.

    Raises InvalidArgument if the key is not valid Unicode.
    """
    try:
        units = memoryview(key.encode("utf-16-le")).cast("H")
    except UnicodeEncodeError as error:
        raise InvalidArgument(f"the key {key!r} is not valid Unicode") from error
    value = 0
    for unit in units:
        value = (31 * value + unit) & 0xFFFF_FFFF
    return value & POSITIVE
