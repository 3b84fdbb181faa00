"""A topic that has lived long, with more ledgers than one record of the metadata can list."""

import pytest

from broker.cluster.catalog.topic_deletion import TopicDeletion
from broker.settings import BrokerLimits
from ledger.position import Position
from magnetar.errors import LedgerNotFound, NotFound
from magnetar.ids import EntryId, LedgerId
from metadata import paths
from metadata.store import MAX_VALUE_BYTES, child_names
from metadata.topic_nodes import TopicVersion
from metadata.topics import LedgerInfo, TopicRecord, TopicRepository, encode_topic
from tests.broker.world import TOPIC, Publisher, World, world
from tests.ledger.cluster import append

MAX_RECORD_BYTES = 100_000
NOW_MS = 1_700_000_000_000
FIRST = 1_000_000


def lived_long(ledgers: int) -> TopicRecord:
    """Each ledger has one message."""
    return TopicRecord(
        TOPIC,
        ledgers=tuple(
            LedgerInfo(LedgerId(FIRST + n), 1, 1_000_000, FIRST + n, NOW_MS, NOW_MS)
            for n in range(ledgers)
        ),
        last_ledger_id=LedgerId(FIRST + ledgers - 1),
        next_ordinal=FIRST + ledgers,
    )


class Measured(TopicRepository):
    """Knows the largest record that it wrote."""

    largest_bytes = 0

    async def update(self, record: TopicRecord, version: TopicVersion) -> TopicVersion:
        version = await super().update(record, version)
        stored = await self._store.get(paths.topic(record.name))
        self.largest_bytes = max(self.largest_bytes, len(stored.value))
        return version


async def record_bytes(made: World) -> int:
    return len((await made.ground.session.get(paths.topic(TOPIC))).value)


async def pages(made: World) -> int:
    return len(await child_names(made.ground.session, paths.ledger_pages_of(TOPIC)))


@pytest.mark.extended
async def test_a_topic_with_20000_ledgers_is_opened_appended_to_trimmed_and_deleted() -> None:
    record = lived_long(20_000)
    assert len(encode_topic(record)) > MAX_VALUE_BYTES
    async with world() as made:
        ground = made.ground
        ground.topics = topics = Measured(ground.session)
        await ground.ledgers.skip_to(LedgerId(FIRST + 20_000))
        await topics.create(TopicRecord(TOPIC))
        await topics.update(record, (await topics.get(TOPIC))[1])

        log, _ = await ground.open_log()
        await append(log, b"x")
        assert len(log.record.ledgers) == 20_001
        assert log.record == (await topics.get(TOPIC))[0]

        kept = log.record.ledgers[12_345]
        assert await log.trim(Position(kept.ledger_id, EntryId(0))) == 12_345
        assert log.record.ledgers[0] == kept
        assert await pages(made) < 20
        await log.close()
        assert topics.largest_bytes < MAX_RECORD_BYTES

        node = await made.broker()
        deletion = TopicDeletion(
            node.session, node.broker.catalog, node.broker.ledgers, node.broker.parts.membership.me
        )
        await deletion.by_force(TOPIC, LedgerNotFound("most ledgers of this test do not exist"))
        with pytest.raises(NotFound):
            await topics.get(TOPIC)
        assert await pages(made) == 0


async def test_a_record_that_an_earlier_release_let_grow_shrinks_when_it_is_taken_over() -> None:
    async with world() as made:
        ground = made.ground
        await ground.topics.create(lived_long(5_000))
        assert await record_bytes(made) > 2 * MAX_RECORD_BYTES
        ground.topics = TopicRepository(ground.session)

        log, _ = await ground.open_log()

        assert await record_bytes(made) < MAX_RECORD_BYTES
        assert len(log.record.ledgers) == 5_000
        await log.close()


async def test_a_broker_writes_pages() -> None:
    async with world() as made:
        node = await made.broker(limits=BrokerLimits(topic_page_ledgers=1))
        name = "persistent://public/default/t"
        publisher = await Publisher.open(node, "p", topic=name)
        for number in range(4):
            await publisher.publish(b"%d" % number)
            await (await node.topic(name)).log.managed.roll()

        record = await made.ground.topics.peek(name)

        assert record.pages
        assert len((await made.ground.topics.get(name))[0].ledgers) == 4
