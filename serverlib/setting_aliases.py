"""Maps renamed settings to the keys that they had in release 0.2.

The old keys and their environment variables are still accepted.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeVar

Value = TypeVar("Value")

BOOKIE_IN_STANDALONE: Final = "bookie."
"""The prefix of bookie settings in a standalone server. Broker settings have no prefix there."""

ALIASES: Final = {
    "balance.cooldown_s": "balance.rest_s",
    "balance.max_concurrent_moves": "balance.moves_at_once",
    "balance.min_load": "balance.least_load",
    "balance.trigger_delay_s": "balance.patience_s",
    "bookie_links.ping_timeout_s": "bookie_links.proof_s",
    "bookie_links.timeout_check_interval_s": "bookie_links.sweep_s",
    "close_grace_s": "goodbye_s",
    "consumers_per_subscription": "consumers_a_subscription",
    "forwarding.idle_timeout_s": "forwarding.rest_s",
    "forwarding.max_batch_bytes": "forwarding.parcel_bytes",
    "forwarding.max_batch_messages": "forwarding.parcel_messages",
    "forwarding.max_producers": "forwarding.outlets",
    "forwarding.retry_max_s": "forwarding.retry_most_s",
    "forwarding.retry_min_s": "forwarding.retry_first_s",
    "handshake_timeout_s": "hello_patience_s",
    "ledger.overload_timeout_s": "ledger.overload_patience_s",
    "probe_interval_s": "probed_s",
    "producers_per_topic": "producers_a_topic",
    "pull.response_bytes": "pull.answer_bytes",
    "relist_interval_s": "listing_again_s",
    "repair.records_per_second": "repair.records_a_second",
    "replication.retry_max_s": "replication.retry_most_s",
    "replication.scan_concurrency": "replication.round_visits_at_once",
    "replication.scan_interval_s": "replication.round_interval_s",
    "schedule_blocks.tombstones": "schedule_blocks.tombs",
    "schedule_scan_concurrency": "schedule_round_visits_at_once",
    "schedule_scan_interval_s": "schedule_round_interval_s",
    "schedule_scan_reads_per_second": "schedule_round_reads_a_second",
    "subscriptions_per_topic": "subscriptions_a_topic",
    "takeovers_per_second": "takeovers_a_second",
    "topic_scan_interval_s": "topic_round_interval_s",
    "topic_scan_loads_per_second": "topic_round_visits_a_second",
    "topic_scan_reads_per_second": "topic_round_reads_a_second",
    "topics_per_watch": "topics_a_watch",
    "waiting_producers_per_topic": "waiting_producers_a_topic",
}
"""The former key for each current key."""


def alias_of(key: str) -> str | None:
    """Return the former key of a setting, or None if it was not renamed."""
    prefix = BOOKIE_IN_STANDALONE if key.startswith(BOOKIE_IN_STANDALONE) else ""
    alias = ALIASES.get(key.removeprefix(prefix))
    return alias and prefix + alias


def with_aliases(values: Mapping[str, Value]) -> dict[str, Value]:
    """Return a copy of `values` that has each renamed setting under its former key too."""
    former = {alias: value for key, value in values.items() if (alias := alias_of(key))}
    return {**values, **former}
