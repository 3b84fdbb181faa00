"""The writes that a coordinator needs before it confirms a change (Q2)."""

import asyncio
from types import SimpleNamespace

import pytest

from broker.features.queues.leases import USED_LEASE_S, Leases
from broker.features.queues.records import QueueStore
from broker.features.queues.routing.values import Change, Exchange
from magnetar.errors import LedgerFenced
from tests.broker.world import settle


class Coordinator:
    """Has just confirmed that it is the owner. `writes` has the callbacks of pending writes."""

    def __init__(self) -> None:
        self.now_s, self.writes = 0.0, []
        (store := QueueStore()).open_topology()
        clock = SimpleNamespace(monotonic_s=lambda: self.now_s)
        self.leases = Leases(store, lambda _record, on_done: self.writes.append(on_done), clock)
        self.leases._confirm_ownership(lambda _error: None)
        self.writes.pop()(None)

    async def change(self) -> asyncio.Task[None]:
        self.leases.change(Change(Exchange("x")))
        settling = asyncio.create_task(self.leases.settled())
        await settle()
        return settling

    async def end_write(self, error: LedgerFenced | None = None) -> None:
        self.writes.pop(0)(error)
        await settle()


async def test_a_change_is_confirmed_by_its_own_write():
    coordinator = Coordinator()
    settling = await coordinator.change()
    assert not settling.done()

    await coordinator.end_write()

    assert settling.result() is None
    assert not coordinator.writes


async def test_a_change_whose_write_fails_is_not_confirmed():
    coordinator = Coordinator()
    settling = await coordinator.change()

    for _ in range(2):
        await coordinator.end_write(LedgerFenced("taken"))

    with pytest.raises(LedgerFenced):
        settling.result()


async def test_a_coordinator_that_may_have_a_successor_writes_again():
    coordinator = Coordinator()
    coordinator.now_s += USED_LEASE_S
    settling = await coordinator.change()

    await coordinator.end_write()
    assert not settling.done()
    await coordinator.end_write()

    assert settling.result() is None
