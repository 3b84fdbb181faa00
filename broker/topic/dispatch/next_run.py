"""Finds the new entries that can be sent together, because none needs a decision of its own."""

from bisect import bisect_left, bisect_right

from broker.topic.dispatch.sender import Sender
from broker.topic.log.run import Stretch


def next_run(sender: Sender, *, max_messages: int, max_bytes: int) -> Stretch | None:
    """Return the log's next entries within these limits. The last may exceed `max_bytes`.

    They end before the first one that is not in memory or not plain, does not fit as a whole, or
    has a message that is acknowledged, may have expired or has failed before. Return None if that
    is the next entry, which is then sent as a run of one.
    """
    if sender.throttle.queues or (found := sender.reader.upcoming()) is None:
        return None
    run, start, end = found
    if start >= end or not sender.outstanding.in_flight.ends_before(
        run.ledger_id, run.entry_id + start
    ):
        return None
    ordinals = run.ordinals
    first = ordinals[start]
    progress = sender.progress
    if acknowledged := progress.cursor.mask(first, ordinals[end] - first):
        max_messages = min(max_messages, (acknowledged & -acknowledged).bit_length() - 1)
    if ordinals[end] - first > max_messages:
        end = bisect_right(ordinals, first + max_messages) - 1
    max_offset = run.offsets[start] + min(max_bytes, sender.budget, sender.limits.frame_bytes)
    if run.offsets[end] > max_offset:
        end = bisect_left(run.offsets, max_offset)
    end = min(end, start + sender.capacity.free_entries())
    if sender.pulled_consumers:
        end = min(end, start + 1)
    if first < progress.failures_end:
        end = next((at for at in range(start, end) if ordinals[at] in progress.counts), end)
    if start >= end or sender.expiry.may_apply(first, ordinals[end], run.times_ms[start]):
        return None
    return run, start, end
