"""Deletes all messages of a topic at once; its subscriptions, sources and next ordinal stay."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from broker.log.topic_log import TopicLog
from broker.subscriptions.subscription import Subscription
from ledger.position import Position
from magnetar.ids import EntryId


async def truncate(
    log: TopicLog, subscriptions: Sequence[Subscription],
    checkpointed: Callable[[], Awaitable[None]], give_up_below: Callable[[int], None],
) -> int:
    """Move every subscription past the stored messages and delete them; returns their number.
    Raises LedgerFenced or NotOwner.

    `checkpointed` waits until the state ledger holds all that an emptied log must not forget.
    `give_up_below` moves the peers' cursors.
    """
    await log.managed.roll()
    ledgers = log.managed.record.ledgers
    closed = [info for info in ledgers if info.closed_ms]
    if not closed:
        return 0
    first = await log.first_ordinal_of(closed[0].ledger_id)
    end = await _ordinal_after(log, len(closed))
    give_up_below(end)
    for subscription in subscriptions:
        subscription.drop_below(end)
    for subscription in subscriptions:
        await subscription.flushed()
    await checkpointed()
    last = closed[-1]
    await log.managed.trim(Position(last.ledger_id, EntryId(last.entries)))
    log.forget_ledgers()
    return end - (end if first is None else first)


async def _ordinal_after(log: TopicLog, ledgers: int) -> int:
    """The first ordinal after the given number of oldest ledgers."""
    following = log.managed.record.ledgers[ledgers:]
    first = await log.first_ordinal_of(following[0].ledger_id) if following else None
    return log.end_ordinal if first is None else first
