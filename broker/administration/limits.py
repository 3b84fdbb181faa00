"""How much administration may ask for at once."""

from __future__ import annotations

from typing import Final

REQUEST_BYTES: Final = 1 << 20
REQUEST_ITEMS: Final = 10_000
"""Maximum number of values in the lists and maps of a request."""
MAX_CONCURRENT_PARTITIONS: Final = 16
"""Partitions of a topic a call works on at a time."""
OWNER_ATTEMPTS: Final = 8
"""How often an owner is looked for before the call fails."""
OWNER_BACKOFF_S: Final = 0.05
"""Before the second attempt; doubled before each later one, up to the next."""
OWNER_BACKOFF_MAX_S: Final = 0.5
CONNECT_TIMEOUT_S: Final = 1.0
"""For a link to another broker to come up."""
ALL_BROKERS_TIMEOUT_S: Final = 3.0
"""For a call that asks every broker, which goes on without those that do not answer."""
PAGE_ITEMS: Final = 1_000
PAGE_ITEMS_MAX: Final = 10_000
PEEK_MESSAGES_MAX: Final = 1_000
PEEK_BYTES: Final = 4 << 20
"""Maximum total size of the payloads in one answer."""
PAYLOAD_BYTES: Final = 1 << 20
"""Longer payloads are truncated."""
PEEK_ENTRIES: Final = 10_000
"""Entries read to find unacknowledged messages."""
PEEK_READ_BYTES: Final = 1 << 20
PATTERN_CHARACTERS: Final = 1_024
PROPERTIES_BYTES: Final = 64 << 10
"""Maximum size of a topic's or tenant's properties."""
