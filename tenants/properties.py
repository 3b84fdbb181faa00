"""Changes and bounds the properties of namespaces, topics and subscriptions."""

from collections.abc import Iterable, Mapping
from typing import Final, Literal

from magnetar.errors import InvalidArgument

MAX_BYTES: Final = {"topic": 64 << 10, "namespace": 16 << 10, "subscription": 4 << 10}
"""The maximum size of all keys and values. A namespace's record also holds its permissions."""

Owner = Literal["topic", "namespace", "subscription"]
PropertyChanges = Mapping[str, str | None]
"""New values by key. None removes a property."""


def changed_properties(
    stored: Iterable[tuple[str, str]], changes: PropertyChanges, owner: Owner
) -> tuple[tuple[str, str], ...]:
    """Return the sorted properties after the changes. Raises InvalidArgument."""
    merged = {**dict(stored), **changes}
    kept = [(key, value) for key, value in merged.items() if value is not None]
    try:
        size = sum(len(key.encode()) + len(value.encode()) for key, value in kept)
    except UnicodeEncodeError:
        raise InvalidArgument(f"{owner} properties must be valid Unicode") from None
    if size > MAX_BYTES[owner]:
        raise InvalidArgument(
            f"{owner} properties are too large: {size} bytes, the limit is {MAX_BYTES[owner]}"
            " bytes; remove or shorten some"
        )
    return tuple(sorted(kept))
