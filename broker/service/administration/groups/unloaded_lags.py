"""Finds the groups' lags in partitions that are not loaded.

A partition's record lists only its largest backlogs, and release 0.3.0 wrote none of groups. The
other lags follow from the positions in the partition's state ledger.
"""

from collections.abc import Sequence
from typing import Final

from broker.api.internal_topics import is_reserved
from broker.features.groups import records
from broker.features.groups.api import NO_OFFSET
from broker.features.groups.feature import GROUP, unloaded_group_backlogs
from broker.features.groups.records import GroupPositioned, LagStarted
from broker.service.administration.groups.values import PartitionLags
from broker.service.monitoring.inventory import InventoryTopic
from broker.service.monitoring.lags import of_unloaded
from broker.service.monitoring.stored_states import StoredStates
from broker.topic.state import offset_records, recipients, transaction_records
from broker.topic.state.offset_records import StartMoved
from broker.topic.state.state_records import CHECKPOINT_READERS, Checkpoint
from broker.topic.state.transaction_records import ParticipantRecord
from broker.topic.state.transaction_state import TransactionState, count_outside
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from metadata.topics import TopicRecord
from metadata.unloaded_state import UnloadedState

TOPICS_PER_TURN: Final = 250
_RECORDS: Final = records.FORMAT._replace(
    readers={
        **records.FORMAT.readers,
        **offset_records.FORMAT.readers,
        **recipients.FORMAT.readers,
        **transaction_records.FORMAT.readers,
        **CHECKPOINT_READERS,
    }
)


async def unloaded_lags(
    states: StoredStates, unloaded: Sequence[InventoryTopic], prefix: str, with_subscriptions: bool
) -> list[PartitionLags]:
    """Return the lags of the unloaded partitions whose names start with `prefix`."""
    found, to_read = dict[str, PartitionLags](), list[InventoryTopic]()
    for number, one in enumerate(unloaded, 1):
        if number % TOPICS_PER_TURN == 0:
            await yield_to_loop()
        if not one.name.startswith(prefix):
            continue
        if (state := one.unloaded) is None:  # its owner has died, so the end of its log is unknown
            found[one.name] = PartitionLags(one.name, False, False, {}, {})
            continue
        groups = unloaded_group_backlogs(state)
        backlogs = {x.subscription: x.messages for x in state.backlogs if with_subscriptions}
        is_complete = not with_subscriptions or sum(backlogs.values()) == state.backlog_messages
        upper = [x.name for x in of_unloaded(state) if x.is_upper_bound]
        found[one.name] = PartitionLags(one.name, False, is_complete, groups, backlogs, upper)
        if sum(groups.values()) != _total(state) and not is_reserved(TopicName.parse(one.name)):
            to_read.append(one)
    stored = await states.summaries(to_read, _RECORDS, _stored_lags)
    for name in (one.name for one in to_read):
        if (lags := stored.by_topic.get(name)) is None:
            found[name] = found[name]._replace(is_complete=False)
        else:
            found[name] = found[name]._replace(groups=lags)
    return [one for one in found.values() if one.groups or one.subscriptions or not one.is_complete]


def _total(state: UnloadedState) -> int | None:
    """Return the sum of all groups' lags, or None if release 0.3.0 has unloaded the partition."""
    return None if state.hold_kinds is None else state.feature_backlogs.get(GROUP.code, 0)


def _stored_lags(topic: TopicRecord, stored: Sequence[object]) -> dict[str, int] | None:
    """Return the lags above 0, or None if the positions do not explain the recorded sum."""
    if (state := topic.unloaded) is None:
        return None
    start, end, offsets = 0, 0, dict[str, int]()
    transactions, redriven = TransactionState(), recipients.Recipients()
    for record in stored:
        if isinstance(record, StartMoved):
            start = max(start, record.ordinal)
        elif isinstance(record, Checkpoint):  # unloading writes one at the end of the log
            end = max(end, record.next_ordinal)
        elif isinstance(record, ParticipantRecord):
            transactions.apply(record)
        elif isinstance(record, recipients.MessagesAddressed):
            redriven.apply(record)
        elif isinstance(record, GroupPositioned | LagStarted):
            offsets[record.group] = record.offset
    listed = unloaded_group_backlogs(state)
    # The backlog quota may have evicted messages, but no omitted lag exceeds a listed one.
    largest = min(listed.values(), default=end)
    hidden = transactions.aborted, redriven.addressed
    lags = {
        name: min(lag, largest)
        for name, offset in offsets.items()
        if offset != NO_OFFSET
        and (lag := count_outside(hidden, topic.gaps, max(offset, start), end))
    } | listed
    return lags if _total(state) in (None, sum(lags.values())) else None
