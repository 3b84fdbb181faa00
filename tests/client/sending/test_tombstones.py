"""A tombstone is a message with a key and a null value."""

import pytest

from magnetar import TOMBSTONE, Client, ProducerInterceptor
from magnetar.errors import InvalidArgument
from magnetar.schema import JsonSchema
from tests.broker.administered import admin_served
from tests.broker.world import world


@pytest.mark.parametrize("partitions", [0, 2])
@pytest.mark.parametrize("options", [{}, {"schema": JsonSchema()}])
@pytest.mark.parametrize("interceptors", [(), (ProducerInterceptor(),)])
async def test_a_tombstone_differs_from_an_empty_value(partitions, options, interceptors):
    async with world() as made, admin_served(made) as served, Client(served.url) as client:
        await client.admin.topics.create("t", partitions)
        producer = await client.create_producer("t", interceptors=interceptors, **options)
        producer.send("" if options else b"", partition_key="k")
        await producer.send(TOMBSTONE, partition_key="k")
        with pytest.raises(InvalidArgument, match="needs a partition_key"):
            producer.send(TOMBSTONE)

        reader = await client.create_reader("t")
        found = [await reader.read_next(5000) for _ in range(2)]

    assert [(one.is_null, one.is_tombstone) for one in found] == [(False, False), (True, True)]
