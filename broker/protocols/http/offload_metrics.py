"""The metrics of a broker's offloading."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from broker.topic.retention.offload_report import offload_stats
from broker.topic.topic import Topic
from ledger.offload.store import OffloadCounters
from ledger.offloaded_ledgers import Offloading
from metadata.unloaded_state import UnloadedState
from serverlib.metric_table import Value

OFFLOAD_METRICS: Final = {
    "offloaded_bytes": "Bytes of the ledgers that the object store has."
    " Each unloaded topic counts at one broker.",
    "offload_store_only_bytes": "The part of those bytes that the bookies no longer have.",
    "offload_due_bytes": "Bytes of the loaded topics that are to be offloaded, and are not yet.",
    "offload_failing_topics": "Topics whose offloading fails, or that lack an object store.",
    "offload_unreadable_topics": "Topics whose offloaded messages could not be read recently.",
    "offload_uploaded_ledgers_total": "Ledgers uploaded and verified.",
    "offload_uploaded_bytes_total": "Bytes of those ledgers' objects.",
    "offload_upload_errors_total": "Failed attempts to offload a topic's ledgers.",
    "offload_read_bytes_total": "Bytes read from the object store for clients.",
    "offload_read_errors_total": "Failed reads of offloaded ledgers.",
    "offload_cache_bytes": "Memory used by the blocks of offloaded ledgers.",
    "offload_pending_deletions": "Removed ledgers and failed uploads whose objects await deletion.",
    "offload_deleted_objects_total": "Objects deleted.",
    "offload_delete_errors_total": "Failed attempts to delete objects, or to find unneeded ones.",
}


def offload_sums(topics: Sequence[Topic], unloaded: Sequence[UnloadedState]) -> dict[str, Value]:
    """Return those values of `OFFLOAD_METRICS` that are sums over topics."""
    states = [state for one in topics if (state := offload_stats(one)) is not None]
    return {
        "offloaded_bytes": sum(one.offloaded_bytes for one in states)
        + sum(one.offloaded_bytes for one in unloaded),
        "offload_store_only_bytes": sum(one.store_only_bytes for one in states)
        + sum(one.store_only_bytes for one in unloaded),
        "offload_due_bytes": sum(one.due_bytes for one in states),
        "offload_failing_topics": sum(bool(one.last_error) for one in states),
        "offload_unreadable_topics": sum(bool(one.read_error) for one in states),
    }


def offload_values(offloading: Offloading | None) -> dict[str, Value]:
    """Return the other values of `OFFLOAD_METRICS`."""
    counters = asdict(offloading.store.counters if offloading else OffloadCounters())
    return {
        "offload_cache_bytes": offloading.store.cache.size_bytes if offloading else 0,
        "offload_pending_deletions": offloading.cleaner.pending if offloading else 0,
        **{f"offload_{name}_total": value for name, value in counters.items()},
    }
