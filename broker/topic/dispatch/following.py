"""Sends new entries without a pass, to a consumer that has all earlier ones (M25).

A pass that has delivered everything grants a *credit*: the number of messages below which no limit
can be reached. Whatever schedules or runs another pass ends it. The state after `send` is the same
as after a pass.
"""

from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.new_entries import NewEntries
from broker.topic.dispatch.sender import Sender


class Following:
    """The credit of one subscription."""

    __slots__ = ("_credit", "_policies", "_sender", "consumer")

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self._policies = sender.host.policies
        self._credit = 0
        self.consumer: Consumer | None = None
        """The consumer that follows the log. Setting it to None ends the credit."""

    def begin(self, consumers: int) -> None:
        """Grant a credit after a pass that has delivered everything, if no choice is left."""
        sender = self._sender
        host = sender.host
        mode = sender.outstanding.mode
        if mode.ordered or mode.prioritized or (mode.sharing and consumers > 1):
            return
        if sender.throttle.queues or sender.is_queue or sender.pulled_consumers:
            return
        if sender.reader.filter is not None or host.reads_compacted:
            return
        self.consumer = consumer = sender.picker.first(_any)
        if consumer is not None:
            self._credit = sender.capacity.credit_of(consumer)
            self._policies = host.policies

    def send(self, new: NewEntries) -> bool:
        """Send all these entries to the consumer. Return False if they need a pass."""
        consumer = self.consumer
        messages = new.messages
        if consumer is None or messages >= self._credit or messages > consumer.permits:
            return False
        sender = self._sender
        progress = sender.progress
        first = new.first_ordinal
        if sender.outstanding.waiting.entries or first < progress.failures_end:
            return False
        if self._policies.message_ttl_ms:
            sender.expiry.begin_pass(new.now_ms, self._policies)
        if sender.expiry.may_apply(first, first + messages, new.times_ms[0]):
            return False
        limits = sender.limits
        if new.size_bytes > limits.frame_bytes or progress.cursor.mask(first, messages):
            return False
        if consumer.backlog_bytes() + new.size_bytes >= limits.consumer_backlog_bytes:
            return False
        if not sender.reader.skip_if_next(new.stretch):
            return False
        self._credit -= messages
        sender.send_new(new, consumer)
        return True


def _any(_consumer: Consumer) -> bool:
    return True
