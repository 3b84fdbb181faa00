"""After a fast clock is corrected, messages are delivered by the corrected time."""

from tests.broker.topic.schedule.scheduled import (
    HOUR_MS,
    pass_time,
    place_of,
    schedule,
    stored,
    takeover,
    until_stored,
)
from tests.broker.world import Node, Publisher, settle, world

MINUTE_MS = 60_000


async def fired_ahead(node: Node) -> Publisher:
    """The log has a message that was due by a clock an hour ahead, which is set right now."""
    publisher = await Publisher.open(node, "p")
    node.clock.wall_offset_ms += HOUR_MS
    await schedule(publisher, (b"fast", node.clock.wall_ms() - 1))
    await until_stored(node, 1)
    node.clock.wall_offset_ms -= HOUR_MS
    return publisher


def in_minutes(now_ms: int, *minutes: int) -> list[tuple[bytes, int]]:
    """Messages that tell when they are due."""
    return [(b"%d" % minute, now_ms + minute * MINUTE_MS) for minute in minutes]


async def payloads(node: Node, count: int) -> list[bytes]:
    await until_stored(node, count)
    await settle()
    return [one.payload for one in await stored(node)]


async def test_each_comes_at_its_time_in_the_order_of_times() -> None:
    async with world() as made:
        node = await made.broker()
        publisher = await fired_ahead(node)
        now_ms = node.clock.wall_ms()
        await schedule(publisher, *in_minutes(now_ms, 30, 10))
        await schedule(publisher, *in_minutes(now_ms, 20))
        await schedule(publisher, *in_minutes(now_ms, 90))
        await schedule(publisher, (b"overdue", now_ms - 1))

        assert await payloads(node, 2) == [b"fast", b"overdue"]
        await pass_time(node, 11 * MINUTE_MS)
        assert await payloads(node, 3) == [b"fast", b"overdue", b"10"]
        await pass_time(node, 20 * MINUTE_MS)
        assert await payloads(node, 5) == [b"fast", b"overdue", b"10", b"20", b"30"]
        await pass_time(node, 60 * MINUTE_MS)
        assert (await payloads(node, 6))[-1] == b"90"


async def test_the_next_owner_delivers_them_in_time_too() -> None:
    async with world() as made:
        first = await made.broker()
        publisher = await fired_ahead(first)
        now_ms = first.clock.wall_ms()
        await schedule(publisher, *in_minutes(now_ms, 20, 10))

        second = await takeover(made, first, "b2")
        await pass_time(second, 11 * MINUTE_MS)
        assert await payloads(second, 2) == [b"fast", b"10"]
        third = await takeover(made, second, "b3")
        await pass_time(third, 10 * MINUTE_MS)
        assert await payloads(third, 3) == [b"fast", b"10", b"20"]


async def test_what_was_moved_or_cancelled_meanwhile_stays_so() -> None:
    async with world() as made:
        node = await made.broker()
        publisher = await fired_ahead(node)
        now_ms = node.clock.wall_ms()
        receipt = await schedule(
            publisher,
            *((name, now_ms + 10 * MINUTE_MS) for name in (b"cancelled", b"moved", b"kept")),
        )
        schedule_here = (await node.topic()).schedule
        await schedule_here.cancel([place_of(receipt, 0)])
        await schedule_here.move(place_of(receipt, 1), now_ms + 40 * MINUTE_MS)

        await pass_time(node, 11 * MINUTE_MS)
        assert await payloads(node, 2) == [b"fast", b"kept"]
        await pass_time(node, 30 * MINUTE_MS)
        assert await payloads(node, 3) == [b"fast", b"kept", b"moved"]


async def test_what_went_to_a_run_comes_in_time() -> None:
    async with world() as made:
        node = await made.broker()
        publisher = await fired_ahead(node)
        await schedule(publisher, (b"10", node.clock.wall_ms() + 10 * MINUTE_MS))
        topic = await node.topic()
        topic.schedule.reduce()
        while not topic.schedule.core.runs:
            await settle(5)

        await pass_time(node, 11 * MINUTE_MS)
        assert await payloads(node, 2) == [b"fast", b"10"]


async def test_a_message_that_is_no_longer_due_does_not_hold_up_the_others() -> None:
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node)
        now_ms = node.clock.wall_ms()
        await schedule(publisher, (b"ahead", now_ms + HOUR_MS))
        await pass_time(node, HOUR_MS)
        await until_stored(node, 1)
        await pass_time(node, -HOUR_MS)
        async with (
            await node.topic()
        ).schedule._firing_paused():  # the clock steps back before it fires
            await schedule(publisher, (b"was due", now_ms))
            await pass_time(node, -HOUR_MS)

        await schedule(publisher, (b"due", now_ms - HOUR_MS))

        assert [one.payload for one in await until_stored(node, 2)] == [b"ahead", b"due"]
        await pass_time(node, HOUR_MS)
        assert (await until_stored(node, 3))[-1].payload == b"was due"
