"""What a topic does once per turn of the event loop for its stored batches."""

from __future__ import annotations

import asyncio

from broker.topic.publishing.confirmations import Confirmations
from tests.support.waiting import eventually


async def test_batches_stored_by_one_sender_are_counted_before_the_next_sender() -> None:
    events: list[object] = []
    confirmations = Confirmations(lambda stored: events.append(len(stored)))

    confirmations.stored(1, 10, 0.0)
    confirmations.stored(1, 10, 0.0)
    confirmations.send_soon(lambda: confirmations.stored(1, 10, 0.0))
    confirmations.send_soon(lambda: events.append("sent"))
    await eventually(lambda: "sent" in events)

    assert events == [2, 1, "sent"]


async def test_a_sender_that_raises_does_not_hold_up_the_others() -> None:
    errors, sent = [], []
    loop = asyncio.get_running_loop()
    before = loop.get_exception_handler()
    loop.set_exception_handler(lambda _loop, context: errors.append(context["exception"]))
    confirmations = Confirmations(lambda _stored: None)

    confirmations.send_soon(lambda: 1 / 0)
    confirmations.send_soon(lambda: sent.append(True))
    await eventually(lambda: sent)
    loop.set_exception_handler(before)

    assert [type(one) for one in errors] == [ZeroDivisionError]
