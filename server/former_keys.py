"""The former keys of settings and options. They are refused, with an error that has the remedy."""

from __future__ import annotations

from typing import Final

FORMER_SETTINGS: Final = {
    "balance.least_load": "balance.min_load",
    "balance.moves_at_once": "balance.max_concurrent_moves",
    "balance.patience_s": "balance.trigger_delay_s",
    "balance.rest_s": "balance.cooldown_s",
    "bookie_links.proof_s": "bookie_links.ping_timeout_s",
    "bookie_links.sweep_s": "bookie_links.timeout_check_interval_s",
    "consumers_a_subscription": "consumers_per_subscription",
    "forwarding.outlets": "forwarding.max_producers",
    "forwarding.parcel_bytes": "forwarding.max_batch_bytes",
    "forwarding.parcel_messages": "forwarding.max_batch_messages",
    "forwarding.rest_s": "forwarding.idle_timeout_s",
    "forwarding.retry_first_s": "forwarding.retry_min_s",
    "forwarding.retry_most_s": "forwarding.retry_max_s",
    "goodbye_s": "close_grace_s",
    "hello_patience_s": "handshake_timeout_s",
    "ledger.overload_patience_s": "ledger.overload_timeout_s",
    "listing_again_s": "relist_interval_s",
    "probed_s": "probe_interval_s",
    "producers_a_topic": "producers_per_topic",
    "pull.answer_bytes": "pull.response_bytes",
    "repair.records_a_second": "repair.records_per_second",
    "replication.retry_most_s": "replication.retry_max_s",
    "replication.round_interval_s": "replication.scan_interval_s",
    "replication.round_visits_at_once": "replication.scan_concurrency",
    "schedule_blocks.tombs": "schedule_blocks.tombstones",
    "schedule_round_interval_s": "schedule_scan_interval_s",
    "schedule_round_reads_a_second": "schedule_scan_reads_per_second",
    "schedule_round_visits_at_once": "schedule_scan_concurrency",
    "subscriptions_a_topic": "subscriptions_per_topic",
    "takeovers_a_second": "takeovers_per_second",
    "topic_round_interval_s": "topic_scan_interval_s",
    "topic_round_reads_a_second": "topic_scan_reads_per_second",
    "topic_round_visits_a_second": "topic_scan_loads_per_second",
    "topics_a_watch": "topics_per_watch",
    "waiting_producers_a_topic": "waiting_producers_per_topic",
}
"""The current key for each former key."""
FORMER_OPTIONS: Final = {"admin_port": "http_port"}
