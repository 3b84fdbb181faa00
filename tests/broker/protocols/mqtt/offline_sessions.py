"""Persistent sessions whose messages wait for them."""

import pytest

from tests.broker.protocols.mqtt.conftest import TOPIC
from tests.broker.protocols.mqtt.raw import PERSISTENT
from tests.support.waiting import eventually

HOW = pytest.mark.parametrize("how", ["abandon", "unload", "snapshot"])
NO_RETENTION = {"retention_minutes": 1, "retention_bytes": 0}
TELEMETRY = bytes(10_000)


def numbers(first: int, end: int) -> list[bytes]:
    return [b"%d" % number for number in range(first, end)]


async def offline(cluster, client_id: str, *filters: str, qos=1) -> None:
    one = await cluster.client(client_id, **PERSISTENT)
    await one.subscribe(*filters, qos=qos)
    await one.disconnect()


class Fleet:
    """A topic whose retention keeps nothing, and whose sessions queue two messages each."""

    def __init__(self, cluster, admin) -> None:
        self.cluster, self.admin = cluster, admin

    async def set(self, **policies) -> None:
        await self.admin.policies.set(policies, topic=TOPIC)
        found = lambda: {one: getattr(self.cluster.topic.policies, one) for one in policies}  # noqa: E731
        await eventually(found, policies)

    async def publish(self, topic, *payloads, **options) -> None:
        """Publish each message in one batch with another device's telemetry."""
        client = await self.cluster.client()
        for payload in payloads:
            client.start_publishing("telemetry", TELEMETRY, 0)
            assert not await client.publish(topic, payload, **options)
        await client.disconnect()

    async def maintain(self) -> list[int]:
        """Let retention delete the whole log. Return the number of messages in each copy."""
        topic = self.cluster.topic
        await topic.log.managed.roll()
        for _ in range(100):
            await topic.maintain()
            if not (topic.log.managed.size_bytes or topic.owed.is_running):
                return [one.messages for one in topic.owed.runs.state.runs]
            await topic.write_checkpoint()
        raise AssertionError(await self.admin.topics.why_space(TOPIC))

    async def rest_of(self, name: str, topic: str) -> list[bytes]:
        """Return all that a session is owed, and leave it offline."""
        client, found = await self.cluster.client(name, **PERSISTENT), []
        await client.publish(topic, b"end")
        while (payload := (await client.payloads())[0]) != b"end":
            found.append(payload)
        await client.disconnect()
        return found
