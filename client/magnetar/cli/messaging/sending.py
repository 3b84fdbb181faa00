"""Queues the messages of `magnetar produce`, and reports which were stored."""

from __future__ import annotations

import shlex
from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from magnetar.cli.connected import now_ms
from magnetar.cli.printing import counted, note, when
from magnetar.errors import InvalidArgument

if TYPE_CHECKING:
    from magnetar.sync import Producer
    from magnetar.sync.ticket import Ticket, Tickets

MAX_IDS_SHOWN: Final = 10


class Sender:
    """Sends messages that share their options, which are the arguments of `send_many`."""

    def __init__(self, producer: Producer, options: dict[str, Any], key_separator: bytes) -> None:
        self.producer = producer
        self.key_separator = key_separator
        self._options = options
        self._pending: deque[Tickets] = deque()
        self._delayed: list[tuple[Ticket, str]] = []
        self._max_ids = MAX_IDS_SHOWN if options.keys() & {"deliver_at", "deliver_after"} else 0

    def send(self, messages: list[bytes], **overrides: Any) -> None:
        """Queue messages."""
        tickets = self.producer.send_many(messages, **self._options | overrides)
        self._pending.append(tickets)
        for ticket in islice(tickets, self._max_ids - len(self._delayed)):
            self._delayed.append((ticket, self._due_time()))

    def send_keyed(self, line: bytes) -> None:
        """Queue a line that starts with its key. The producer's `flush` raises a later failure."""
        start, separator, content = line.partition(self.key_separator)
        if not separator:
            raise InvalidArgument(
                f"the key separator {self.key_separator.decode(errors='replace')!r} is missing;"
                " for a message without a key, start the line with it"
            )
        try:
            key = start.decode() or None
        except UnicodeDecodeError:
            raise InvalidArgument("the key is not valid UTF-8; see --encoding") from None
        if len(self._delayed) < self._max_ids:
            self.send([content], partition_key=key)
        else:  # faster for one message, but it returns no id
            self.producer.send_async(content, **self._options | {"partition_key": key})

    def has_failed(self) -> bool:
        """Forget the completed sends, and return whether any of them failed."""
        while self._pending and self._pending[0].done():
            if self._pending.popleft().error is not None:
                return True
        return False

    def report(self) -> None:
        """Print the number of stored messages, and the first ids of delayed ones, on stderr."""
        count = self.producer.acknowledged_messages
        note(f"{counted(count, 'message')} {'is' if count == 1 else 'are'} durable")
        for ticket, due_time in self._delayed:
            if ticket.done() and ticket.error is None:
                note(f"{ticket.result()} is due at {due_time}")
        if self._delayed and count > len(self._delayed):
            topic = shlex.quote(self.producer.topic)
            note(f"`magnetar admin schedule list {topic}` shows the others")

    def _due_time(self) -> str:
        if "deliver_at" in self._options:
            return when(self._options["deliver_at"])
        return f"about {when(now_ms() + round(self._options['deliver_after'] * 1000))}"
