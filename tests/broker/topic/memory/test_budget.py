"""How a broker's memory budget is divided between uses and tenants."""

import asyncio

from broker.service.port_memory import PortMemory
from broker.settings import MIB, BrokerSettings
from broker.topic.memory import read_ahead, share
from broker.topic.memory.share import Account
from magnetar.setting import with_settings
from tests.broker.world import settle
from tests.support.waiting import eventually


def memory_with(values):
    return PortMemory(with_settings(BrokerSettings("b1", explicit_keys={*values}), values))


def fill(use, tenant="a"):
    account = Account(use, tenant)
    for size_bytes in range(0, 1 << 40, 64 << 10):
        if account.is_full:
            return account
        account.set(size_bytes)


def test_all_uses_together_stay_within_the_budget_and_each_gets_some():
    memory = memory_with({"memory_budget_bytes": 64 * MIB})
    memory.count("cache", lambda: 8 * MIB)
    uses = memory.gateway_queue, memory.exchanges, memory.waiting, memory.kafka, memory.writes

    accounts = [fill(use) for use in uses]

    assert 48 * MIB < sum(memory.used_bytes().values()) <= 64 * MIB
    assert accounts[-1].size_bytes >= 3 * MIB


def test_a_use_has_its_default_limit_while_the_others_are_idle():
    memory = memory_with({})
    memory.count("cache", lambda: memory.tail_cache_bytes)

    assert memory.gateway_queue.limit_bytes == 256 * MIB
    assert memory.tail_cache_bytes == 64 * MIB


def test_explicit_limits_hold_in_a_smaller_budget_even_if_they_equal_the_defaults():
    small = {"memory_budget_bytes": 64 * MIB}
    limits = {"tail_cache_bytes": 64, "exchanges.pending_bytes": 256, "pending_publish_bytes": 32}
    memory = memory_with(small | {key: mib * MIB for key, mib in limits.items()})
    fill(memory.gateway_queue)
    topic = Account(memory.writes, "a", "orders")
    topic.set(32 * MIB)

    assert (memory.tail_cache_bytes, memory.exchanges.limit_bytes) == (64 * MIB, 256 * MIB)
    assert topic.has_room
    assert memory_with(small).tail_cache_bytes == 8 * MIB


def test_a_tenant_that_has_filled_its_share_leaves_room_for_another():
    memory = memory_with({"memory_budget_bytes": 64 * MIB})
    fill(memory.writes, "a")

    assert fill(memory.writes, "b").size_bytes >= MIB * 0.45


def test_slow_writes_lower_their_limit_unless_it_is_set_and_quick_ones_restore_it():
    writes = memory_with({}).writes
    explicit = memory_with({"pending_publish_bytes": 8 * MIB}).writes

    for use in (writes, explicit):
        use.written(200 * MIB, delay_s=5)
    assert (writes.limit_bytes, explicit.limit_bytes) == (4 * MIB, 64 * MIB)

    writes.written(200 * MIB, delay_s=0.01)
    assert writes.limit_bytes == 64 * MIB


async def test_a_waiter_gets_the_memory_that_another_use_frees(monkeypatch):
    monkeypatch.setattr(share, "RETRY_S", 0.001)
    memory = memory_with({"memory_budget_bytes": 64 * MIB})
    others = [fill(memory.gateway_queue), fill(memory.waiting), fill(memory.exchanges)]
    fill(memory.writes)
    waiting = asyncio.create_task(memory.writes.wait_for_turn("a", "orders"))
    await settle()
    assert memory.waiting_producers == 1

    others[0].set(0)

    await eventually(waiting.done)


async def test_read_ahead_is_evicted_from_the_largest_tenant_oldest_first(monkeypatch):
    monkeypatch.setattr(read_ahead, "EVICTION_INTERVAL_S", 0.001)
    memory = memory_with({"memory_budget_bytes": 16 * MIB})
    evicted = []

    class Buffer(str):
        def evict(self):
            evicted.append(self)

    for name in ("b0", "a0", "a1", "a2", "a3", "a4"):
        memory.read_ahead.hold(name[0], Buffer(name), MIB)

    await eventually(lambda: memory.used_bytes()["read_ahead"] == 4 * MIB)
    assert evicted == ["a0", "a1"]
