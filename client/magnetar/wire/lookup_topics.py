"""The feature name and the limit of the LookupTopics call."""

from __future__ import annotations

from typing import Final

LOOKUP_TOPICS_FEATURE: Final = "lookup-topics"
MAX_LOOKUPS: Final = 128
