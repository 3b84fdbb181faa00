"""Recognises a dead-letter topic by the dead letters that brokers have published to it.

The topic's name cannot be used, because any topic can be configured to receive dead letters. The
check works for topics that earlier releases wrote. Only a peer's dead letters need a record.
"""

from broker.topic.forwarding.forward_queue import is_forwarding
from broker.topic.log.topic_log import TopicLog
from broker.topic.topic_state import TopicState
from ledger.offload.waiting import limited_wait
from magnetar.dead_letter import REDRIVE, DeadLetter
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import InvalidFrame, MagnetarError
from magnetar.runtime.network import Buffer


def is_dead_letter_batch(producer_name: str, batch: Buffer) -> bool:
    """Return whether a broker is publishing the batch as dead letters.

    Brokers also publish messages that they move back out of a dead-letter topic. For those, the
    result is False.
    """
    if not is_forwarding(producer_name):
        return False
    try:
        return DeadLetter.of(EntryView(batch, verify=False).properties(0)) is not None
    except InvalidFrame:
        return False


async def has_dead_letters(state: TopicState, log: TopicLog) -> bool:
    """Return whether the topic has received dead letters.

    This reads the last batch from each of the brokers' internal producers, because these producers
    also publish messages that are not dead letters.

    If a batch is unreadable, the result is True. This answer cannot lose messages: a dead-letter
    topic ignores inherited policies that discard messages, such as a TTL.
    """
    if state.replication.shares_dead_letters:
        return True
    for name in filter(is_forwarding, state.sources.names):
        source = state.sources.get(name)
        if source is None or not source.confirmed:
            continue
        if REDRIVE in state.subscriptions:
            return True
        last = source.confirmed[-1]
        if not log.has_ledger(last.ledger_id):
            continue
        try:
            with limited_wait():
                _, batch = parse_prefix((await log.entry_at(last.ledger_id, last.entry_id)).body)
        except MagnetarError:
            return True
        if is_dead_letter_batch(name, batch):
            return True
    return False
