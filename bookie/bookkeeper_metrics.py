"""A bookie's metrics under BookKeeper's names, for Pulsar's Grafana dashboards."""

from typing import Final

from bookie.server import BookieServer
from magnetar.cluster_names import DEFAULT_CLUSTER
from serverlib.histogram import quantiles_ms
from serverlib.metric_table import MetricTable, Value

_LATENCIES: Final = {
    "bookkeeper_server_ADD_ENTRY": "add",
    "bookkeeper_server_ADD_ENTRY_REQUEST": "add",
    "bookkeeper_server_READ_ENTRY": "read",
    "bookkeeper_server_READ_ENTRY_REQUEST": "read",
    "bookie_journal_JOURNAL_ADD_ENTRY": "add",
    "bookie_journal_JOURNAL_SYNC": "fsync",
}

BOOKKEEPER_METRICS: Final = MetricTable(
    "",
    {
        "BookKeeper's names": {
            "bookie_SERVER_STATUS": "1 while this bookie is writable, 0 while it is read-only.",
            "bookie_ledger_writable_dirs": "1 while the data folder accepts new messages.",
            "bookie_WRITE_BYTES": "The same as `magnetar_bookie_added_bytes_total`.",
            "bookie_READ_BYTES": "The same as `magnetar_bookie_read_bytes_total`.",
            "bookie_write_cache_size": "The same as `magnetar_bookie_unindexed_bytes`.",
            "bookie_read_cache_size": "The same as `magnetar_bookie_cached_bytes`.",
            **{
                name + ending: text
                for name, ours in _LATENCIES.items()
                for ending, text in (
                    (
                        "{success,quantile}",
                        f"The {ours} latency in milliseconds, over the last minute.",
                    ),
                    ("_count{success}", f"The same as `magnetar_bookie_{ours}_seconds_count`."),
                )
            },
        }
    },
    {"cluster": DEFAULT_CLUSTER},
)


def bookkeeper_values(server: BookieServer) -> dict[str, Value]:
    """Return the current values of `BOOKKEEPER_METRICS`."""
    storage, now_s = server.storage, server.clock.monotonic_s()
    values: dict[str, Value] = {
        "bookie_SERVER_STATUS": not storage.space.read_only,
        "bookie_ledger_writable_dirs": not storage.space.read_only,
        "bookie_WRITE_BYTES": storage.counters.added_bytes,
        "bookie_READ_BYTES": storage.counters.read_bytes,
        "bookie_write_cache_size": storage.indexer.waiting_bytes,
        "bookie_read_cache_size": storage.indexer.cached_bytes,
    }
    histograms = {
        "add": server.add_seconds,
        "read": server.read_seconds,
        "fsync": storage.log.commit_seconds,
    }
    for name, ours in _LATENCIES.items():
        quantiles = quantiles_ms(histograms[ours].last_minute(now_s))
        series: dict[tuple[str, ...], float] = {("true", one): quantiles[one] for one in quantiles}
        values[name] = series
        values[f"{name}_count"] = {"true": sum(histograms[ours].counts)}
    return values
