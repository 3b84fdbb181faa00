"""The console shows where a topic's messages are, and offloads them."""

import pytest

from tests.broker.offloading import OFFLOAD_LIMITS
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import in_process, tenant_of
from tests.memory_objects import MemoryObjects

pytestmark = pytest.mark.extended


async def test_a_tenant_offloads_a_topic_and_does_not_see_the_store(user: User, tmp_path) -> None:
    objects = MemoryObjects()
    async with in_process(tmp_path, object_store=objects, offload=OFFLOAD_LIMITS) as world:
        topic = await world.topic(partitions=2)
        await world.client.admin.policies.set({"offload_deletion_lag_ms": 0}, topic=topic)
        await world.publish(topic, "a", "b")
        await user.sign_in(world, tenant_of(topic), "topic", topic=topic)
        await user.sees("All messages are on the bookies")

        objects.down = True
        await user.press("Offload now")
        await user.sees("The cause: a request to the object store failed")
        assert objects.location not in await user.browser.text()
        objects.down = False
        await user.sees("Offloading: success")

        await user.follow("Storage", "//nav")
        await user.sees("only in the store")
        async with world.visitor("root") as root, world.visitor(tenant_of(topic)) as boss:
            assert "Only in the object store" in (await root.get("./")).text
            assert objects.location in (await root.get("servers")).text
            assert objects.location not in (await boss.get("servers")).text
