"""Size limits and timeouts of administration requests."""

from typing import Final

REQUEST_BYTES: Final = 1 << 20
REQUEST_ITEMS: Final = 10_000
"""Maximum number of values in the lists and maps of a request."""
BODY_VALUES: Final = 10 * REQUEST_ITEMS
"""Maximum number of values, at any depth, in a JSON body of another system's API."""
MAX_CONCURRENT_PARTITIONS: Final = 16
"""Number of partitions that one call works on concurrently."""
OWNER_ATTEMPTS: Final = 8
"""Number of attempts to reach a topic's owner before the call fails."""
OWNER_BACKOFF_S: Final = 0.05
"""Pause before the second attempt. It doubles with each attempt, up to `OWNER_BACKOFF_MAX_S`."""
OWNER_BACKOFF_MAX_S: Final = 0.5
CONNECT_TIMEOUT_S: Final = 1.0
"""Timeout for connecting to another broker."""
ALL_BROKERS_TIMEOUT_S: Final = 3.0
"""How long to wait for each broker when all brokers are called. Slower brokers are left out."""
PAGE_ITEMS: Final = 1_000
PAGE_ITEMS_MAX: Final = 10_000
PEEK_MESSAGES_MAX: Final = 1_000
PEEK_BYTES: Final = 4 << 20
"""Maximum total size of the messages in one response."""
PAYLOAD_BYTES: Final = 1 << 20
"""Maximum size of one payload in a response. Longer payloads are truncated."""
PEEK_ENTRIES: Final = 10_000
"""Maximum number of entries that one peek reads to find unacknowledged messages."""
PEEK_READ_BYTES: Final = 1 << 20
SEARCH_STEP_S: Final = 0.5
"""The time after which a search returns its matches and progress."""
PATTERN_CHARACTERS: Final = 1_024
