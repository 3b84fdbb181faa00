"""Producers with schemas. A message's number says which schema wrote it, wherever it is later."""

import json
from contextlib import suppress

from magnetar.errors import ResourceNotFound
from magnetar.schema import BytesSchema
from magnetar.schema_info import SchemaInfo
from tests.lifecycle.model import Topic
from tests.lifecycle.steps.registry import open_topics, step
from tests.lifecycle.verdict import MANUAL, repeat_check, require
from tests.lifecycle.world import PRODUCER, World, full, number_of


class SchemaOf(BytesSchema):
    def __init__(self, number: int) -> None:
        self._variant = number % 5

    def schema_info(self) -> SchemaInfo:
        return SchemaInfo("JSON", json.dumps({"type": "long", "doc": f"{self._variant}"}))


@step(2, open_topics)
async def publish_with_schemas(world: World, topic: Topic) -> None:
    """Publish, then check the version of each message of the topic and of its dead letters."""
    numbers = world.new_messages(topic, world.random.randint(1, 3))
    async with world.client(PRODUCER) as client:
        for number in numbers:
            producer = await client.create_producer(full(topic), schema=SchemaOf(number))
            await world.send_and_wait(producer, [number])
            world.model.confirm(topic, [number])

    async def check() -> None:
        async for page in world.admin.messages.search(full(topic)):
            for message in page.messages:
                number, version = number_of(message), message.schema_version
                if version is None:
                    require(number not in numbers, MANUAL, f"{number} has no schema version")
                    continue
                with suppress(ResourceNotFound):  # a restore has lost it
                    found = await world.admin.schemas.get(message.topic_name, version)
                    require(
                        found.schema == SchemaOf(number).schema_info(),
                        MANUAL,
                        f"{number} in {message.topic_name} has the schema {found}",
                    )

    await repeat_check(check)
