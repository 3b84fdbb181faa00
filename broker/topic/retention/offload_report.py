"""Reports which of a topic's ledgers are offloaded, and why the bookies still have the others."""

from collections.abc import Iterator
from typing import Final

from broker.topic.retention.offloader import NO_STORE
from broker.topic.topic import Topic
from ledger.offload.failures import OFFLOADED_LEDGER
from magnetar.admin.topic_values import Holder, OffloadStats
from metadata.topics import LedgerInfo
from tenants.policies import UNLIMITED

MAX_TIME_MS: Final = 253_370_764_800_000
"""The start of the year 9999. A later time cannot be shown as a date."""


def offload_stats(topic: Topic, *, shows_store: bool = False) -> OffloadStats | None:
    """Return the state of offloading, or None if the topic has nothing to do with it.

    The errors name the store only with `shows_store`.
    """
    log, offloader = topic.log.managed, topic.offloader
    record, offloaded_bytes = log.record, log.record.offloaded_bytes
    is_wanted = bool(topic.policies.offloads or record.offload_below)
    if not log.persistent or not (is_wanted or offloaded_bytes):
        return None
    store_only_bytes, due = record.store_only_bytes, offloader.due()
    error = "" if offloader.failure is None else offloader.failure.text(shows_store)
    error = (offloader.unavailable if is_wanted or due else "") or error
    if error:
        status = "ERROR"
    elif due or record.offload_below:
        status = "RUNNING"
    else:
        status = "SUCCESS" if offloaded_bytes else "NOT_RUN"
    return OffloadStats(
        status,
        error,
        log.size_bytes - offloaded_bytes,
        offloaded_bytes - store_only_bytes,
        store_only_bytes,
        sum(log.bytes_of(info) for info in due if info.offload is None),
        requested=bool(record.offload_below),
        read_error=read_error(topic, shows_store),
    )


def read_error(topic: Topic, shows_store: bool = False) -> str:
    """Return why a ledger that only the store has could not be read recently, or ""."""
    record = topic.log.managed.record
    if (offloading := topic.offloader.offloading) is None:
        return NO_STORE if record.store_only_bytes else ""
    for ledger_id, failure in offloading.store.failed_reads.recent().items():
        if (info := record.ledger(ledger_id)) is not None and not info.on_bookies:
            return f"{OFFLOADED_LEDGER} {ledger_id}: {failure.text(shows_store)}"
    return ""


def kept_on_bookies(topic: Topic) -> Iterator[tuple[int, Holder]]:
    """Yield each ledger of the log that the bookies have, with the reason.

    Nothing is yielded if neither the broker nor the topic uses an object store.
    """
    offloader = topic.offloader
    if offloader.unavailable and offload_stats(topic) is None:
        return
    due = {info.ledger_id for info in offloader.due()}
    for info in topic.log.managed.record.ledgers:
        if info.on_bookies:
            yield info.ledger_id, _reason(topic, info, info.ledger_id in due)


def _reason(topic: Topic, info: LedgerInfo, is_due: bool) -> Holder:
    offloader, policies = topic.offloader, topic.policies
    if offloader.unavailable:
        return Holder("no_store", offloader.unavailable)
    if not info.closed_ms:
        return Holder("open", "only closed ledgers are offloaded")
    if is_due and offloader.failure is not None:
        return Holder("offload_failing", f"offloading fails: {offloader.failure.summary}")
    if is_due:
        return Holder("offload_due", "it is being offloaded")
    if info.offload is None and policies.offloads:
        return Holder("below_threshold", "it is below the offload thresholds")
    if info.offload is None:
        return Holder("no_policy", "the topic has no offload threshold")
    if policies.offload_deletion_lag_ms == UNLIMITED:
        return Holder("deletion_lag", "offload_deletion_lag_ms is -1")
    until_ms = min(info.offload.offloaded_ms + policies.offload_deletion_lag_ms, MAX_TIME_MS)
    return Holder("deletion_lag", "offload_deletion_lag_ms keeps the copy", until_ms=until_ms)
