"""`deliver_after` is counted by the broker's clock, whatever the producer's shows."""

from datetime import timedelta

import pytest

from magnetar import Client, InitialPosition
from magnetar.entry import EntryView
from magnetar.sending.batch import Options
from magnetar.sending.producer_core import ProducerCore
from magnetar.sending.send_options import options_of
from tests.broker.served import served
from tests.broker.world import TestClock, world

HOUR_MS = 3_600_000


@pytest.mark.parametrize("ahead_ms", [-HOUR_MS, HOUR_MS])
@pytest.mark.usefixtures("running_wall_clock")
async def test_a_delay_is_counted_by_the_broker(ahead_ms: int) -> None:
    async with world() as made, served(made) as broker, Client(broker.url) as client:
        broker.node.clock.wall_offset_ms = ahead_ms
        consumer = await client.subscribe("t", "s", initial_position=InitialPosition.Earliest)
        async with await client.create_producer("t") as producer:
            before_ms = broker.node.clock.wall_ms()
            await producer.send(b"later", deliver_after=timedelta(hours=3))
            await producer.send(b"soon", deliver_after=0.02)
            await producer.send(b"then", deliver_at=before_ms + 6 * HOUR_MS)

        assert (await consumer.receive(5_000)).data == b"soon"
        assert broker.node.clock.wall_ms() >= before_ms + 20
        topic = await broker.node.topic("persistent://public/default/t")
        page = await topic.schedule.list()
        later, then = [one.deliver_at_ms - before_ms for one in page.messages]
        assert 3 * HOUR_MS <= later < 3 * HOUR_MS + 60_000
        assert then == 6 * HOUR_MS


def sent(core: ProducerCore) -> list[int]:
    (batch,) = core.next_batches()
    return list(EntryView(batch).delivery_times_ms())


def test_what_is_left_of_a_delay_is_sent_again() -> None:
    clock = TestClock()
    core = ProducerCore(clock)
    core.opened("p", 1, -1, 0)
    options: list[Options] = [
        options_of(clock, deliver_after=60),
        options_of(clock, deliver_at=77),
        options_of(clock, deliver_after=-5),
    ]
    for one in options:
        core.add(b"x", one)

    assert -60_001 <= sent(core)[0] < -59_000
    clock.ahead_s += 20
    core.disconnected()
    core.opened("p", 1, -1, 0)
    first, second, third = sent(core)
    assert -40_001 <= first < -39_000
    assert (second, third) == (77, -1)
