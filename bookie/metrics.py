"""The metrics of a bookie."""

from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import Final, override

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from bookie.bookkeeper_metrics import BOOKKEEPER_METRICS, bookkeeper_values
from bookie.node import BookieNode
from serverlib.metric_table import MetricTable

BOOKIE_METRICS: Final = MetricTable(
    "magnetar_bookie_",
    {
        "State": {
            "read_only": ("1 while this bookie is read-only, usually because its disk is full."),
            "limbo": "1 after this bookie has lost data, until it is repaired or the loss is"
            " accepted.",
            "links": "Open connections from brokers.",
        },
        "Memory": {
            "memory_budget_bytes": "The memory budget of this bookie.",
            "memory_used_bytes{use}": "Memory that counts against the budget: `adds`, `unindexed`,"
            " `reads`, `cache`, `ledgers` or `index`.",
        },
        "Disk": {
            "free_bytes": "Free space on the disk.",
            "log_bytes": "Size of all log files.",
            "live_bytes": "Bytes in the log files that belong to existing ledgers."
            " Compaction can free the rest.",
            "compaction_short_of_bytes": (
                "Additional free space that compaction needs to continue, or 0 if it has enough."
            ),
            "ledgers_deleted_total": "Deleted ledgers.",
        },
        "Writing": {
            "adds_total": "Entries stored. An entry is a batch of messages, or part of a topic's"
            " state.",
            "added_bytes_total": "Bytes of the entries stored.",
            "adds_refused_total": "Entries refused, for instance because the disk is full"
            " or the ledger is fenced.",
            "commits_total": "Writes to the log, each followed by one fsync."
            " A write holds all entries that were waiting.",
            "commit_seconds_total": "Time spent on writes to the log, including fsync."
            " Divide by the number of commits for the average.",
            "fsync_seconds": "Histogram of the time of one write to the log with its fsync.",
            "add_seconds": "Histogram of the time from receiving an entry until it is durable."
            " Entries that a broker sends as one group count once.",
            "written_bytes_total": "Bytes written to the log.",
            "pending_bytes": "Bytes received that are not on disk yet.",
            "unindexed_bytes": "Bytes on disk that are not in the index yet.",
            "fences_total": (
                "Ledgers fenced to stop their writer, usually because another broker took over"
                " the topic."
            ),
        },
        "Repair": {
            "under_replicated_ledgers": (
                "Ledgers audited by this bookie that have fewer copies than their policy"
                " requires. The sum over all bookies counts each ledger once."
            ),
            "misplaced_ledgers": (
                "Ledgers audited by this bookie with copies that share a rack, although another"
                " rack could have one."
            ),
            "repair_copied_bytes_total": "Bytes of entries copied to restore missing copies.",
            "repair_checked_bytes_total": "Bytes of entries that repair and scrubs found intact.",
            "scrubs_total": "Completed checks of all entries on this disk.",
            "scrub_failures_total": "Ledgers and files that a scrub could not check or repair.",
            "damaged_files_total": (
                "Damaged log files found by scrubs, plus rebuilds of a damaged index."
            ),
        },
        "Reading": {
            "entries_read_total": "Entries read.",
            "read_bytes_total": "Bytes of the entries read.",
            "read_seconds": "Histogram of the time to read a range of entries.",
            "cache_hits_total": "Entries read from memory instead of the disk.",
            "cached_bytes": "Memory used to cache the newest entries.",
            "corrupt_reads_total": "Reads that found a damaged entry on the disk.",
        },
    },
)


class BookieMetrics(Collector):
    """Reads the bookie's counters at each scrape, so that counting stays cheap."""

    def __init__(self, node: BookieNode) -> None:
        self._node = node

    @override
    def collect(self) -> Iterator[Metric]:
        storage, repair = self._node.storage, self._node.repair_status
        if not storage.serving:
            return
        log, files, indexer = storage.log, storage.files, storage.indexer
        yield from BOOKIE_METRICS.families(
            {
                **{f"{name}_total": value for name, value in asdict(storage.counters).items()},
                "under_replicated_ledgers": repair.under_replicated_ledgers,
                "misplaced_ledgers": repair.misplaced_ledgers,
                "repair_copied_bytes_total": repair.copied_bytes,
                "repair_checked_bytes_total": repair.checked_bytes,
                "scrubs_total": repair.scrubs,
                "scrub_failures_total": repair.scrub_failures,
                "damaged_files_total": repair.damaged_files,
                "memory_budget_bytes": storage.shares.budget_bytes,
                "memory_used_bytes": storage.memory_used_bytes(),
                "commits_total": log.commits,
                "commit_seconds_total": log.commit_seconds.sum,
                "fsync_seconds": log.commit_seconds,
                "written_bytes_total": log.written_bytes,
                "pending_bytes": storage.pending_bytes,
                "unindexed_bytes": indexer.waiting_bytes,
                "cached_bytes": indexer.cached_bytes,
                "log_bytes": files.total_bytes(),
                "live_bytes": storage.live_bytes(),
                "compaction_short_of_bytes": self._node.garbage.last.compaction.short_of_bytes,
                "free_bytes": storage.disk.free_bytes(),
                "read_only": storage.space.read_only,
                "limbo": storage.states.node_state.in_limbo,
                "links": self._node.server.link_count if self._node.server else 0,
            }
        )
        if (server := self._node.server) is not None:
            yield from BOOKIE_METRICS.families(
                {"add_seconds": server.add_seconds, "read_seconds": server.read_seconds}
            )
            named = replace(BOOKKEEPER_METRICS, labels={"cluster": self._node.cluster_name()})
            yield from named.families(bookkeeper_values(server))
