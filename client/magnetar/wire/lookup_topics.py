"""The feature name and the limit of the LookupTopics call."""

from typing import Final

MAX_LOOKUPS: Final = 128
WAITING_INTERVAL_S: Final = 0.5
"""The interval of a broker's empty frames while a lookup or the opening of a stream takes long."""
