"""Deletes all messages of a topic.

The subscriptions and the deduplication state are kept, and message numbering continues.
"""

from collections.abc import Awaitable, Callable, Sequence

from broker.topic.log.topic_log import TopicLog
from broker.topic.subscriptions.subscription import Subscription
from ledger.position import Position
from magnetar.ids import EntryId


async def close_ledgers(log: TopicLog) -> int | None:
    """Close the open ledger, and return the id of the newest closed ledger, or None."""
    await log.managed.roll()
    closed = [info.ledger_id for info in log.managed.record.ledgers if info.closed_ms]
    if not closed:
        runs = (log.compacted_run, *log.managed.record.compaction.owed.runs)
        return max((one.last_entry[0] for one in runs if one is not None), default=None)
    return closed[-1]


async def truncate(
    log: TopicLog,
    last_ledger: int | None,
    subscriptions: Sequence[Subscription],
    checkpointed: Callable[[], Awaitable[None]],
    give_up_below: Callable[[int], None],
) -> int:
    """Delete the ledgers up to `last_ledger`, and return the number of their messages.

    Every subscription is first moved past these ledgers. The callback `give_up_below` must move the
    replication cursors past them too. The callback `checkpointed` must wait for a durable
    checkpoint, so that recovery no longer needs the deleted entries. Raises LedgerFenced or
    NotOwner.
    """
    ledgers = log.managed.record.ledgers
    place = next((at for at, info in enumerate(ledgers) if info.ledger_id == last_ledger), None)
    if place is None:
        # Compacted messages of deleted ledgers may have been a part of the backlog.
        if log.compacted_run is None and (first := await log.first_stored_ordinal()):
            for subscription in subscriptions:
                subscription.drop_below(first)
                await subscription.flushed()
        return 0
    closed = ledgers[: place + 1]
    first = await log.first_ordinal_of(closed[0].ledger_id)
    end = await _ordinal_after(log, len(closed))
    give_up_below(end)
    for subscription in subscriptions:
        subscription.drop_below(end)
    for subscription in subscriptions:
        await subscription.positioning.withdraw_below(end)
        await subscription.flushed()
    await checkpointed()
    last = closed[-1]
    await log.managed.trim(Position(last.ledger_id, EntryId(last.entries)))
    log.forget_ledgers()
    return 0 if first is None else log.messages_between(first, end)


async def _ordinal_after(log: TopicLog, ledgers: int) -> int:
    """Return the ordinal (message number) of the first message after the oldest ledgers.

    `ledgers` is the number of ledgers to skip.
    """
    following = log.managed.record.ledgers[ledgers:]
    first = await log.first_ordinal_of(following[0].ledger_id) if following else None
    return log.end_ordinal if first is None else first
