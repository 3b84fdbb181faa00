"""Peeks at any number of messages, a page at a time."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import typer

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin
    from magnetar.admin.topic_values import StoredMessage
    from magnetar.message_id import MessageId

PAGE_MESSAGES: Final = 1_000
"""The maximum number of messages that a broker returns per call."""


def peeked(
    admin: Admin, topic: str, subscription: str, count: int, after: Sequence[MessageId]
) -> Iterator[StoredMessage]:
    """Yield a subscription's next messages without consuming them.

    At most `count` messages are yielded. If more remain, a note on stderr says how to see them.
    """
    last = {one.partition: one for one in sorted(after)}
    while True:
        wanted = min(count + 1, PAGE_MESSAGES)
        page = admin.subscriptions.peek(topic, subscription, wanted, after=[*last.values()])
        for message in page[:count]:
            _advance(last, message.message_id)
            yield message
        if len(page) > count:
            options = " ".join(f"--after {one}" for one in sorted(last.values()))
            typer.echo(f"there are more: raise -n, or continue with {options}", err=True)
            return
        count -= len(page)
        # A full page may omit messages before `stopped_at`, so skip ahead only after a short one.
        if len(page) < wanted:
            if not page.stopped_at:
                return
            for one in page.stopped_at:
                _advance(last, one)


def _advance(last: dict[int, MessageId], message_id: MessageId) -> None:
    last[message_id.partition] = max(message_id, last.get(message_id.partition, message_id))
