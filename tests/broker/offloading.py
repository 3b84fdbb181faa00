"""A topic with closed ledgers on a broker that has an object store."""

from dataclasses import replace

from broker.topic.topic import Topic
from ledger.offload.limits import OffloadLimits
from tenants.policies import TopicPolicies
from tests.broker.world import Node, Publisher, World
from tests.memory_objects import MemoryObjects
from tests.support.waiting import eventually

OFFLOAD_LIMITS = OffloadLimits(block_bytes=300, retry_max_s=0.002, missing_object_s=0)
AT_ONCE = TopicPolicies(offload_threshold_bytes=0, offload_deletion_lag_ms=0)
LEDGERS, ENTRIES = 3, 10
PAYLOADS = [b"message %d" % number for number in range(LEDGERS * ENTRIES)]


async def with_store(
    made: World, policies: TopicPolicies = AT_ONCE, name: str = "b1", **limits: float
) -> Node:
    """Start a broker. All brokers of a world share `made.object_store`."""
    made.object_store = made.object_store or MemoryObjects()
    return await made.broker(name, policies, offload=replace(OFFLOAD_LIMITS, **limits))


async def filled(node: Node) -> Topic:
    """Publish `PAYLOADS` into `LEDGERS` closed ledgers, a second apart."""
    publisher = await Publisher.open(node, "p")
    topic = await node.topic()
    for number, payload in enumerate(PAYLOADS, 1):
        await publisher.publish(payload)
        node.clock.wall_offset_ms += 1_000
        if number % ENTRIES == 0:
            await topic.log.managed.roll()
    return topic


async def offloaded(topic: Topic) -> Topic:
    """Do the offloading that is due, and empty the tail cache."""
    await topic.maintain()
    await eventually(lambda: not topic.offloader.is_running)
    topic.log.evict_from_cache()
    return topic


def tiers(topic: Topic) -> list[str]:
    """Return where each ledger is: "bookies", "both" or "store"."""
    return [
        "bookies" if info.offload is None else "both" if info.on_bookies else "store"
        for info in topic.log.managed.record.ledgers
    ]


async def moved_to_store(topic: Topic) -> None:
    """Offload all messages, whatever the policies are, and leave none in a cache."""
    await topic.offloader.request()
    await eventually(lambda: not topic.offloader.is_running)
    log = topic.log.managed
    for info in log.record.ledgers:
        if info.on_bookies:
            await log.offloaded_ledgers(topic.offloader.offloading).free_bookies(info)
    assert {*tiers(topic)} == {"store"}
    topic.log.evict_from_cache()


def shorten_waits(monkeypatch) -> None:
    """Make the limited waits for a store that hangs end at once."""
    for name in ("SHORT_WAIT_S", "LIMITED_WAIT_S", "RETRY_S"):
        monkeypatch.setattr(f"ledger.offload.waiting.{name}", 0.002)
