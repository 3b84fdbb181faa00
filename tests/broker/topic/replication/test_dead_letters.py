"""Dead letters and redrives at two sites (G18, G19)."""

import pytest

from broker.topic.replication import redrive_sites
from broker.topic.replication.selection import Selection
from broker.topic.replication.topic_replication import TopicReplication
from magnetar import Client, InitialPosition
from magnetar.errors import ConsumerBusy
from tests.broker.redriving import fail, waiting
from tests.broker.topic.replication.clusters import TOPIC, Cluster, clusters, complete
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

DEAD = f"{TOPIC}-s-dead"
LOCAL = "persistent://public/local/dead"


@pytest.fixture
def blocked(monkeypatch):
    """The topics whose links fail as soon as they have a message to send."""
    topics, add_entry = set(), Selection.add_entry

    def add_unless_blocked(self, frame, entry):
        if self._replica.topic.name in topics:
            raise ConnectionError("blocked")
        return add_entry(self, frame, entry)

    monkeypatch.setattr(Selection, "add_entry", add_unless_blocked)
    return topics


async def letters(site: Cluster, topic: str = DEAD) -> list[str]:
    return await waiting(site.client, topic, "redrive")


async def dead_at_both(east: Cluster, west: Cluster) -> None:
    await east.publish("poison")
    await fail(east.client, TOPIC, "s", 1)
    await eventually(lambda: letters(west), ["poison"])
    for site in (east, west):
        await site.drained()
        await site.drained(DEAD)


async def test_a_dead_letter_reaches_the_peer_and_ignores_its_time_to_live_there():
    policies = {"replicate_subscriptions": True, "message_ttl_ms": 600_000}
    async with clusters("east", "west", **policies) as (east, west):
        await dead_at_both(east, west)

        assert await west.backlog() == []
        assert (await west.node.broker.existing_topic(DEAD)).policies.message_ttl_ms <= 0
        await west.client.admin.topics.unload(DEAD)
        assert (await west.node.broker.existing_topic(DEAD)).policies.message_ttl_ms <= 0


@pytest.mark.parametrize("is_unloaded", [False, True])
async def test_the_peer_keeps_the_original_until_it_has_the_dead_letter(blocked, is_unloaded):
    async with clusters("east", "west", replicate_subscriptions=True) as (east, west):
        blocked.add(DEAD)
        await east.publish("poison")
        await fail(east.client, TOPIC, "s", 1)
        await east.publish("fine")
        async with await east.client.subscribe(TOPIC, "s") as consumer:
            await consumer.acknowledge(await consumer.receive(30_000))
        if is_unloaded:
            await east.client.admin.topics.unload(TOPIC)
        await complete(west, "east")

        assert await west.backlog() == ["poison"]
        await east.until_link(lambda link: link.pending_acknowledgements == 1)

        blocked.clear()
        await east.drained()
        assert (await west.backlog(), await letters(west)) == ([], ["poison"])


async def test_dead_letters_that_an_earlier_release_has_passed_are_sent_after_a_load(monkeypatch):
    async with clusters("east", "west", replicate_subscriptions=True) as (east, west):
        await east.publish("poison")
        await east.drained()
        with monkeypatch.context() as earlier:
            earlier.setattr(Selection, "add_entry", lambda *_: 0)
            earlier.setattr(TopicReplication, "_share_dead_letters", lambda _: None)
            await fail(east.client, TOPIC, "s", 1)
            await east.drained(DEAD)
            assert await letters(west) == []
            earlier_owner = await east.node.broker.existing_topic(DEAD)

        await east.node.broker.unload(earlier_owner)

        await east.drained(DEAD)
        assert await letters(west) == ["poison"]


async def test_the_peer_keeps_the_original_while_the_dead_letter_is_not_replicated():
    async with clusters("east", "west", replicate_subscriptions=True) as (east, west):
        await east.client.admin.namespaces.create("public/local")
        await east.publish("poison")
        await fail(east.client, TOPIC, "s", 1, dead=LOCAL)
        await east.until_link(lambda link: f"{LOCAL} is not replicated" in link.waiting)
        await east.drained()
        await complete(west, "east")
        assert await west.backlog() == ["poison"]

        assert (await east.client.redrive(LOCAL)).moved == 1

        async def counts() -> list[str | None]:
            found = await west.client.admin.subscriptions.peek(TOPIC, "s", 10)
            return [one.properties.get("redriven.count") for one in found]

        await eventually(counts, ["1"])
        await east.until_link(lambda link: not link.waiting)


async def test_a_planned_failover_names_dead_letters_that_are_not_replicated():
    policies = {"replicate_subscriptions": True, "active_cluster": "east"}
    async with clusters("east", "west", **policies) as (east, west):
        await east.client.admin.namespaces.create("public/local")
        await east.publish("poison")
        await fail(east.client, TOPIC, "s", 1, dead=LOCAL)

        async def gaps() -> tuple[str, ...]:
            return (await east.client.admin.clusters.failover("public/default", "west")).gaps

        [gap] = await eventually(gaps)
        assert f"{LOCAL} is not replicated" in gap
        assert await west.backlog() == ["poison"]


@pytest.mark.parametrize("first", ["east", "west"])
async def test_a_redrive_is_narrow_at_both_sites_and_is_not_repeated(first):
    async with clusters("east", "west", replicate_subscriptions=True) as (east, west):
        await dead_at_both(east, west)
        for site in (east, west):
            await site.client.admin.subscriptions.create(TOPIC, site.name, InitialPosition.Latest)
        urls = [east.url, west.url] if first == "east" else [west.url, east.url]

        async with Client(";".join(urls)) as client:
            report = await client.redrive(DEAD)

        assert (report.moved, report.refused) == (1, 0)
        for site in (east, west):
            assert (await site.backlog(), await letters(site)) == (["poison"], [])
            assert await site.backlog(site.name) == []


async def test_the_peer_keeps_a_dead_letter_until_it_has_the_redriven_message(blocked):
    async with clusters("east", "west", replicate_subscriptions=True) as (east, west):
        await dead_at_both(east, west)
        blocked.add(TOPIC)

        assert (await east.client.redrive(DEAD, patience_millis=1_000)).moved == 1

        links = (await west.node.broker.existing_topic(DEAD)).replication.receiver.links
        await eventually(lambda: links["east"].withholds["redrive"])
        assert await letters(west) == ["poison"]
        with pytest.raises(ConsumerBusy, match="redrive in cluster east is still being"):
            await west.client.redrive(DEAD, patience_millis=100)
        blocked.clear()
        assert (await west.client.redrive(DEAD)).moved == 0
        assert await west.backlog() == ["poison"]


async def test_without_contact_only_the_responsible_site_redrives(monkeypatch):
    monkeypatch.setattr(redrive_sites, "MAX_CONNECT_S", 0)
    async with clusters("east", "west", replicate_subscriptions=True) as (east, west):
        await dead_at_both(east, west)
        await east.cut_off(west)
        await west.cut_off(east)

        async def is_cut_off() -> bool:
            return not (await west.client.admin.topics.stats(DEAD)).replication[0].connected

        await eventually(is_cut_off)
        report = await west.client.redrive(DEAD)
        assert (report.moved, report.refused) == (0, 1)
        assert "cluster east may redrive the same dead letters" in report.problem

        await west.client.admin.clusters.failover("public/default", "west", force=True)

        async def moved() -> int:
            return (await west.client.redrive(DEAD)).moved

        await eventually(moved, 1)
        assert await west.backlog() == ["poison"]

        await east.reconnect(west)
        await west.reconnect(east)
        await eventually(lambda: letters(east), [])
        assert await east.backlog() == ["poison"]


async def test_a_subscription_that_is_not_replicated_belongs_to_its_site():
    async with clusters("east", "west") as (east, west):
        await dead_at_both(east, west)
        await west.client.admin.subscriptions.create(TOPIC, "s", InitialPosition.Latest)

        report = await west.client.redrive(DEAD)
        assert (report.moved, report.refused) == (0, 1)
        assert "has failed them in cluster east" in report.problem

        async with Client(f"{west.url};{east.url}") as client:
            report = await client.redrive(DEAD)
        assert (report.moved, report.refused) == (1, 0)
        await east.drained()
        assert (await east.backlog(), await west.backlog()) == (["poison"], [])
