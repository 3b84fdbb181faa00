"""A peer of a release before the previous one is refused, and loses no message by that."""

import pytest

from magnetar.errors import NotSupported
from magnetar.wire import broker_pb2 as pb
from tests.broker.topic.replication.clusters import TOPIC, clusters

REMEDY = "upgrade all brokers of that cluster to release 0.7 or newer"


async def test_the_backlog_waits_for_an_outdated_peer_and_doctor_names_it(monkeypatch):
    async with clusters("east", "west") as (east, west):
        dialer = east.node.broker.parts.site.dialer
        open_link = dialer.open

        async def open_outdated(opening):
            link, reply = await open_link(opening)
            reply.ClearField("obeys_recipients")
            return link, reply

        async def findings():
            found = await east.client.admin.diagnose(TOPIC)
            return [(one.problem, one.remedy) for one in found if "west" in one.problem]

        with monkeypatch.context() as patch:
            patch.setattr(dialer, "open", open_outdated)
            await east.publish("one", "two")
            await east.until_link(lambda link: link.waiting.endswith(REMEDY))

            [link], [(problem, remedy)] = await east.links(), await findings()
            assert (link.connected, link.backlog_messages) == (False, 2)
            assert "cluster west has a broker of a release before 0.7" in problem
            assert remedy == REMEDY
            assert await west.texts() == []

        await east.drained()
        assert await west.texts() == ["one", "two"]


async def test_the_link_of_an_outdated_peer_is_refused():
    async with clusters("east", "west", replication_clusters="west") as (east, west):
        await west.client.admin.topics.create(TOPIC)
        for one in (east, west):
            await one.node.broker.peers.refresh()
        opening = pb.OpenReplication(topic=TOPIC, sender="east", receiver="west")

        with pytest.raises(NotSupported, match=f"cluster east has a broker of .*; {REMEDY}"):
            await east.node.broker.parts.site.dialer.open(opening)
