"""Pull consumers that end with leased messages."""

import pytest

from tests.broker.dead_lettering import dead_letters
from tests.broker.puller import Puller, filled, numbered
from tests.broker.world import world
from tests.support.waiting import eventually


@pytest.mark.parametrize("batch", [1, 5])
async def test_who_ends_over_one_message_of_a_pull_buries_no_other(batch: int) -> None:
    async with world() as made:
        node = await made.broker()
        await filled(node, 10, batch=batch)
        puller = Puller(node, max_deliveries=3)
        done: set[bytes] = set()
        for _ in range(3):  # each life ends at message 4
            while b"4" not in (pulled := await puller.pull(wait_s=5)):
                done.update(pulled)
                await puller.acknowledge()
            await puller.time_passes(31)
        await eventually(lambda: bool(made.forwarder.batches))
        while pulled := await puller.pull():
            done.update(pulled)
            await puller.acknowledge()

        assert done == {*numbered(*range(10))} - {b"4"}
        [(view, index)] = await dead_letters(node)
        assert view.payload(index) == b"4"
