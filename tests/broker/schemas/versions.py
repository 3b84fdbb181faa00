"""Two versions of a schema, and a reader of messages that have them."""

from magnetar import InitialPosition
from magnetar.schema import AvroSchema
from tests.broker.schemas.samples import V0, V1

WAIT_MS = 30_000
EARLIEST = InitialPosition.Earliest
OLD, NEW = AvroSchema(None, V0), AvroSchema(None, V1)


async def read(client, topic, schema, count=1):
    async with await client.create_reader(topic, EARLIEST, schema=schema) as reader:
        return [(await reader.read_next(WAIT_MS)).value for _ in range(count)]
