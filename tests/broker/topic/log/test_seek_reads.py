"""How much a seek reads from the bookies."""

from collections.abc import AsyncIterator

import pytest

from broker.api.requests import MessagePosition
from broker.settings import BrokerLimits
from tests.broker.world import Publisher, Subscriber, world

PAYLOADS = [b"%04d" % number * 5_000 for number in range(200)]
type Reads = list[int]
"""The number of entries that each read has returned."""


@pytest.fixture
async def stored(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[Subscriber, Reads, int]]:
    """Yield a consumer without permits, the log's reads and the id of its ledger."""
    async with world() as made:
        node = await made.broker(limits=BrokerLimits(tail_cache_bytes=0))
        subscriber = await Subscriber.open(node, permits=0)
        publisher = await Publisher.open(node)
        for payload in PAYLOADS:
            await publisher.publish(payload)
        log, reads = (await node.topic()).log, []
        read = log.managed.read

        async def counted(*arguments):
            reads.append(len(found := await read(*arguments)))
            return found

        monkeypatch.setattr(log.managed, "read", counted)
        yield subscriber, reads, log.last_position.ledger_id


async def test_a_seek_to_an_id_needs_no_search_and_reads_little_ahead(stored) -> None:
    subscriber, reads, ledger_id = stored

    await subscriber.session.seek(MessagePosition(ledger_id, 20, 0))
    subscriber.session.add_permits(1)

    assert await subscriber.receive(1) == PAYLOADS[20:21]
    assert sum(reads) <= 4


async def test_the_reads_after_a_seek_grow_to_their_full_size(stored) -> None:
    subscriber, reads, ledger_id = stored

    await subscriber.session.seek(MessagePosition(ledger_id, 20, 0))
    subscriber.session.add_permits(1_000)

    assert await subscriber.receive(180) == PAYLOADS[20:]
    assert max(reads) >= 50


async def test_a_seek_by_time_does_not_read_what_an_earlier_one_has_examined(stored) -> None:
    subscriber, reads, _ = stored
    after_all_ms = 1 << 60
    await subscriber.session.seek(publish_time_ms=after_all_ms)
    assert len(reads) > 1
    reads.clear()

    await subscriber.session.seek(publish_time_ms=after_all_ms)
    assert not reads

    await subscriber.session.seek(publish_time_ms=1)
    subscriber.session.add_permits(1)
    assert await subscriber.receive(1) == PAYLOADS[:1]
