"""Describes the idempotent producers that a topic knows."""

from contextlib import suppress
from typing import Final, NamedTuple

from broker.topic.log.holes import LOST
from broker.topic.log.topic_log import TopicLog
from broker.topic.publishing.strict_ids import EPOCH_UNIT, WRAP
from broker.topic.state.deduplication import Deduplication, ProducerState
from ledger.offload.waiting import StoreUnavailable, short_wait
from magnetar.entry import parse_header, parse_prefix
from magnetar.errors import InvalidArgument

MAX_READS: Final = 256
"""The number of producers whose last batch is read for its timestamp, the latest ones first."""


class StrictProducer(NamedTuple):
    """A producer's state in one topic. A value that is unknown or absent is -1."""

    producer_id: int
    epoch: int
    last_sequence: int
    last_time_ms: int
    transaction_start: int = -1
    """The first ordinal of its open transaction."""


async def describe_producers(
    log: TopicLog, sources: Deduplication, name_prefix: str
) -> list[StrictProducer]:
    """Return the producers that have stored a batch. Their names are the prefix and their ids."""
    known = {
        int(number): source
        for name in sources.names
        if name.startswith(name_prefix)
        and (number := name.removeprefix(name_prefix)).isdigit()
        and (source := sources.get(name)) is not None
        and source.confirmed
    }
    found: dict[int, StrictProducer] = {}
    for producer_id, source in sorted(known.items(), key=lambda x: _last_entry(x[1]), reverse=True):
        epoch, sequence = divmod(source.last_stored, EPOCH_UNIT)
        time_ms = await _last_time_ms(log, source) if len(found) < MAX_READS else -1
        found[producer_id] = StrictProducer(producer_id, epoch, sequence % WRAP, time_ms)
    # A transaction can stay open for longer than its idle producer is remembered.
    for one in log.transactions.open.values():
        if one.ranges and one.info.transactional_id:
            producer_id, epoch = one.info.producer
            state = found.get(producer_id) or StrictProducer(producer_id, epoch, -1, -1)
            found[producer_id] = state._replace(
                last_time_ms=one.info.begun_ms if state.last_time_ms < 0 else state.last_time_ms,
                transaction_start=one.ranges.first,
            )
    return [*found.values()]


def _last_entry(source: ProducerState) -> tuple[int, int]:
    return source.confirmed[-1].ledger_id, source.confirmed[-1].entry_id


async def _last_time_ms(log: TopicLog, source: ProducerState) -> int:
    with suppress(InvalidArgument, StoreUnavailable, *LOST), short_wait():
        entry = await log.entry_at(*_last_entry(source))
        return parse_header(parse_prefix(entry.body)[1]).publish_time_ms
    return -1
