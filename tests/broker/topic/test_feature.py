"""A feature that the core has never heard of gets all the rules of a topic."""

import re
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

import broker.topic
from broker.features.groups.feature import Groups
from broker.topic.feature import FeatureTable, TopicFeature
from broker.topic.on_done import done
from broker.topic.retention.holds import Hold, HoldKind
from broker.topic.state.record_fields import Writer
from broker.topic.state.record_format import FeatureRecord, RecordFormat
from magnetar import Client
from magnetar.errors import NotOwner, ResourceInUse
from tests.broker.access.conftest import made
from tests.support.waiting import eventually

__all__ = ["made"]

TOPIC = "persistent://public/default/books"
BOOKMARK = HoldKind("bookmark", "bookmark", "unconsumed", True, "remove them")


@dataclass(frozen=True, slots=True)
class BookmarkSet(FeatureRecord):
    name: str
    ordinal: int


class Bookmarks(TopicFeature):
    """Keeps the messages from each bookmark on."""

    records = RecordFormat(
        BookmarkSet,
        lambda record: Writer(250).values(record.name, record.ordinal),
        {250: lambda data: BookmarkSet(data.text(), data.number())},
    )

    def __init__(self, topic):
        self._topic = topic
        self._marks = {}

    async def set(self, name, ordinal):
        self.restore(record := BookmarkSet(name, ordinal))
        await done(partial(self._topic.write_state, record))

    def restore(self, record):
        self._marks[record.name] = record

    def snapshot(self):
        return self._marks.values()

    def holds(self):
        return (Hold(BOOKMARK, one.name, one.ordinal) for one in self._marks.values())


@pytest.fixture
async def node(made):
    async with made.broker("b1") as running:
        running.broker.parts.factory.add_feature(Bookmarks, Bookmarks)
        yield running


@pytest.fixture
async def sdk(node):
    async with Client(f"magnetar://{node.address}") as client:
        yield client


@pytest.fixture
async def topic(node, sdk):
    """A topic with a closed ledger of three messages, which only a bookmark needs."""
    await sdk.admin.topics.create(TOPIC)
    await sdk.admin.subscriptions.create(TOPIC, "done")
    async with sdk.create_producer(TOPIC) as producer:
        for _ in range(3):
            await producer.send(b"x")
    topic = node.broker.registry.get(TOPIC)
    assert not [*topic.features]
    await topic.features.open(Bookmarks).set("mine", 1)
    await topic.log.managed.roll()
    await sdk.admin.subscriptions.clear_backlog(TOPIC, "done")
    await topic.write_checkpoint()
    return topic


async def why_kept(sdk, topic):
    await topic.maintain()
    ledgers = (await sdk.admin.topics.why_space(TOPIC)).ledgers
    return [x.text for one in ledgers for x in one.held_by if x.reason == "unconsumed"]


async def test_retention_waits_for_the_feature(sdk, topic):
    assert await why_kept(sdk, topic) == ["bookmark 'mine' needs the messages from 1 on"]
    assert await topic.log.first_stored_ordinal() == 0

    await topic.features.open(Bookmarks).set("mine", 3)

    assert await why_kept(sdk, topic) == []
    assert await topic.log.first_stored_ordinal() == 3


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_the_next_owner_restores_its_records(node, sdk, topic, has_snapshot):
    if has_snapshot:
        await topic.state.compact()
    await sdk.admin.topics.unload(TOPIC)

    loaded = await node.broker.existing_topic(TOPIC)

    assert [*loaded.features.get(Bookmarks).holds()] == [Hold(BOOKMARK, "mine", 1)]
    with pytest.raises(NotOwner):
        topic.features.open(Bookmarks)


@pytest.mark.parametrize("is_loaded", [True, False])
async def test_statistics_and_doctor_show_it(node, sdk, topic, monkeypatch, is_loaded):
    stats = await sdk.admin.topics.stats(TOPIC)
    assert [(x.kind, x.name, x.backlog_messages) for x in stats.holds] == [("bookmark", "mine", 2)]
    assert stats.quota.backlog_bytes
    if not is_loaded:
        await sdk.admin.topics.unload(TOPIC)
        await eventually(lambda: [*node.broker.inventory.unloaded()])
    monkeypatch.setattr("broker.service.doctor.hold_rules.LAGGING_S", 0)

    async def findings():
        found = await sdk.admin.diagnose()
        return [(x.code, x.problem.partition(" and")[0]) for x in found if x.topic == TOPIC]

    await eventually(findings, [("messages_held", "bookmark 'mine' of books is 2 messages")])
    assert (node.broker.registry.get(TOPIC) is not None) == is_loaded


async def test_only_a_forced_deletion_ignores_it(sdk, topic):
    await sdk.admin.subscriptions.delete(TOPIC, "done")

    with pytest.raises(ResourceInUse, match="1 bookmarks, such as 'mine'; remove them"):
        await sdk.admin.topics.delete(TOPIC)
    await sdk.admin.topics.delete(TOPIC, force=True)


async def test_an_evicting_quota_overrules_it(sdk, topic):
    quota = {"backlog_quota_bytes": 1, "backlog_quota_policy": "evict_oldest"}
    await sdk.admin.policies.set(quota, topic=TOPIC)

    async def first_stored():
        await topic.maintain()
        return [await topic.log.first_stored_ordinal()]

    await eventually(first_stored, [3])


async def test_new_messages_start_after_every_ordinal_that_it_has_stored(node, sdk, topic):
    """So its state looks after a restore that has lost the end of the log."""
    await topic.features.open(Bookmarks).set("later", 10)
    await sdk.admin.topics.unload(TOPIC)

    assert (await node.broker.existing_topic(TOPIC)).log.end_ordinal == 10


@pytest.mark.parametrize("kind", [8, 60, 69], ids=["checkpoint", "replication", "groups"])
def test_a_kind_of_record_has_one_owner(kind):
    class Late(Bookmarks):
        records = Bookmarks.records._replace(readers={kind: None, 251: None})

    table = FeatureTable()
    table.add(Groups)

    with pytest.raises(ValueError, match=rf"kinds \[{kind}\] of state records are taken"):
        table.add(Late)
    assert table.features == [Groups]


def test_a_record_that_no_replay_would_pass_to_its_feature_is_refused():
    class Plain:
        pass

    class Forgetful(Bookmarks):
        records = Bookmarks.records._replace(types=BookmarkSet | Plain)

    table = FeatureTable()

    with pytest.raises(ValueError, match=r"\['Plain'\].* subclass FeatureRecord"):
        table.add(Forgetful)
    table.add(Bookmarks)


def test_the_core_names_no_protocol_and_no_coordinator():
    named = re.compile("kafka|amqp|rabbit|mqtt|coordinator", re.IGNORECASE)
    files = [*Path(broker.topic.__file__).parent.rglob("*.py")]

    assert files
    assert [one.name for one in files if named.search(one.read_text())] == []
