"""The manual's promises to operators."""

import aiohttp
import pytest

from broker.topic.state.record_table import RecordTable
from magnetar import Client, __version__
from magnetar.errors import MagnetarError
from tests.broker.records import decode
from tests.manual.conftest import TOPIC, Server, numbers, publish, receive

FIRST_PARTITION = f"persistent://public/default/{TOPIC}-partition-0"


async def test_a_topic_in_a_newer_format_does_not_open_and_is_whole_after_the_upgrade(
    server: Server, client: Client, monkeypatch: pytest.MonkeyPatch
):
    async with await client.subscribe(TOPIC, "s") as consumer:
        await publish(client, range(30))
        await consumer.acknowledge_many(
            [one for one in await receive(consumer, 30) if int(one.data) % 3]
        )

    with monkeypatch.context() as older:
        older.setattr(RecordTable, "decode", lambda _, data: decode(data[:1] + b"\xff" + data[2:]))
        await server.restart()
        with pytest.raises(MagnetarError, match="unknown version or kind of state record"):
            await server.node.broker.existing_topic(FIRST_PARTITION)
    await server.restart()

    consumer = await client.subscribe(TOPIC, "s")
    assert sorted(numbers(await receive(consumer, 10))) == [*range(0, 30, 3)]


async def test_the_version_metric_is_1(server: Server):
    async with (
        aiohttp.ClientSession() as http,
        http.get(f"http://{server.node.admin_address}/metrics") as answer,
    ):
        (line,) = (
            one
            for one in (await answer.text()).splitlines()
            if one.startswith("pulsar_version_info")
        )

    assert f'version="{__version__}"' in line and float(line.split()[-1]) == 1
