"""Estimates how much of a partition's traffic belongs to its most frequent key."""

from collections import defaultdict
from contextlib import suppress
from random import Random
from typing import Final

from broker.topic.log.topic_log import TopicLog
from magnetar.errors import InvalidFrame

MAX_ENTRIES: Final = 64
MAX_BYTES: Final = 2 << 20
"""Limits the work for batches that must be decompressed to show their keys."""
MIN_ENTRIES: Final = 8
KEYS_PER_ENTRY: Final = 8


def hot_key_share(log: TopicLog) -> float:
    """Return that key's share of the latest messages in the tail cache, from 0 to 1."""
    last = log.managed.last_confirmed
    keys = defaultdict[bytes | None, float](float)
    # Messages at a fixed distance would all have the same key if the keys take turns.
    random = Random(last.entry_id)
    entries = size_bytes = 0
    for entry_id in range(last.entry_id, max(last.entry_id - MAX_ENTRIES, -1), -1):
        entry = log.cached(last.ledger_id, entry_id)
        if entry is None or (size_bytes > MAX_BYTES and entries >= MIN_ENTRIES):
            break
        entries += 1
        size_bytes += len(entry.body)
        indexes = random.sample(range(entry.count), min(entry.count, KEYS_PER_ENTRY))
        with suppress(InvalidFrame):
            view = entry.view()
            for index in indexes:
                keys[view.partition_key_bytes(index)] += entry.count / len(indexes)
    total = sum(keys.values())
    keys.pop(None, None)
    # After a rollover, so few batches may have one key by chance.
    return max(keys.values()) / total if keys and entries >= MIN_ENTRIES else 0.0
