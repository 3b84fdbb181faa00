"""A tenant with a topic and Kafka clients, at two brokers with access control."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from typer.testing import CliRunner

from broker.features.groups.api import SubscribedTopic
from broker.features.groups.consumer_protocol import write_assignment
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import commits, groups
from magnetar.cli.app import app
from tests.broker.access.guarded import KEY, access, client, prepare
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.secured import SALES, logged_in
from tests.sim.kafka.wire import TIME_MS, batch

RETRIABLE = (KafkaCode.NOT_COORDINATOR, KafkaCode.NOT_LEADER_OR_FOLLOWER)


class Shop:
    """A tenant with the topic `t`, whose two partitions have 10 and 4 messages."""

    def __init__(self, nodes, raws, admin) -> None:
        self.nodes, self.raws, self.admin, self.groups = nodes, raws, admin, admin.groups

    async def at_owner(self, call):
        for raw in self.raws:
            if (result := await call(raw)).error not in RETRIABLE:
                assert not result.error, result
                self.raw = raw
                return result
        raise AssertionError(result)

    async def fill(self, topic: str = "t") -> None:
        await self.admin.topics.create(f"{SALES}/{topic}", 2)
        for index, size in enumerate((10, 4)):
            content = batch(*((TIME_MS + at, None, b"x", ()) for at in range(size)))
            await self.at_owner(lambda raw, at=index, x=content: raw.produce(topic, x, at))

    async def commit(self, group: str, *offsets: int, topic: str = "t", member=()) -> None:
        wanted = [commits.CommitPartition(*one) for one in enumerate(offsets)]
        request = commits.OffsetCommitRequest(
            group, *member, topics=[commits.CommitTopic(topic, wanted)]
        )

        async def call(raw):
            return (await raw.call(request)).topics[0].partitions[0]

        await self.at_owner(call)

    async def offsets(self, group: str) -> list[int]:
        request = commits.OffsetFetchRequest(group, [commits.WantedOffsets("t", [0, 1])])
        found = await self.at_owner(lambda raw: raw.call(request, 7))
        return [one.offset for one in found.topics[0].partitions]

    async def join(self, group: str, *indexes: int) -> tuple[int, str]:
        """Form a group of one that subscribes to `t` and `u`, and has partitions of `t`."""
        protocols = [groups.GroupProtocol("range", b"\0\0\0\0\0\2\0\1t\0\1u")]
        join = groups.JoinGroupRequest(group, 60_000, 60_000, "", None, "consumer", protocols)
        joined = await self.at_owner(lambda raw: raw.call(join, 3))
        own = write_assignment([(b"t", at) for at in indexes], {b"t": SubscribedTopic("t", 2)})
        member = joined.generation, joined.member_id
        assignments = [groups.Assignment(joined.member_id, own)]
        assert not (
            await self.raw.call(groups.SyncGroupRequest(group, *member, assignments=assignments))
        ).error
        return member

    async def keep_rebalancing(self, group: str) -> None:
        """Join and leave five times. Events within one millisecond would count as one."""
        for _ in range(5):
            _, member_id = await self.join(group)
            await asyncio.sleep(0.005)
            await self.raw.call(groups.LeaveGroupRequest(group, member_id), 1)
            await asyncio.sleep(0.005)

    async def preview(self, to: str, value: int | None = None, group: str = "g", **where):
        return await self.groups.preview_reset(group, to, value, namespace=SALES, **where)

    async def rows(self) -> list[tuple]:
        found = await self.groups.list()
        return [(x.name, x.type, x.state, x.members, x.topics, x.lag) for x in found.groups]

    def loaded(self) -> list[str]:
        return [one.name for node in self.nodes for one in node.broker.registry.all()]

    async def unload(self) -> None:
        async with client(self.nodes[0], "root") as root:
            for name in sorted(self.loaded()):
                await root.admin.topics.unload(name)

    async def command(self, *words: str) -> str:
        done = await asyncio.to_thread(
            CliRunner().invoke,
            app,
            ["admin", "groups", *words, f"--url=magnetar://{self.nodes[1].address}"],
            None,
            {"MAGNETAR_TOKEN": KEY.sign({"sub": "boss"})},
            catch_exceptions=False,
        )
        assert done.exit_code == 0, done.output
        return " ".join(done.stdout.split())


@pytest.fixture
async def shop(made):
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        nodes = [await enter(made.broker(name, access=access(), **KAFKA)) for name in ("b1", "b2")]
        await prepare(nodes[0])
        raws = [await enter(logged_in(node, "boss")) for node in nodes]
        found = Shop(nodes, raws, (await enter(client(nodes[0], "boss"))).admin)
        await found.fill()
        yield found
