"""Callbacks that share one turn of the event loop."""

import asyncio

from serverlib.next_turn import NextTurn


async def test_callbacks_run_in_order_even_if_one_raises_and_new_ones_wait_for_the_next_turn():
    turn, called = NextTurn(), []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, one: called.append(type(one["exception"])))

    turn.call(lambda: turn.call(lambda: called.append("later")))
    turn.call(lambda: 1 / 0)
    turn.call(lambda: called.append("last"))

    assert not called
    await asyncio.sleep(0)
    assert called == [ZeroDivisionError, "last"]
    await asyncio.sleep(0)
    assert called[2:] == ["later"]
