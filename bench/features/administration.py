"""Creating and deleting, and finding messages among a million of 200 B."""

from functools import partial
from typing import Any, Final

from bench.features.sdk_sending import AWAIT, fill
from bench.features.trial import WAIT_MS, Row, Trial, body
from magnetar import Client, InitialPosition, MessageId
from magnetar.errors import TopicNotFound

MILLION: Final = 1_000_000
LONG_TOPIC: Final = "million"


async def topics(trial: Trial, *, is_used: bool) -> None:
    async with trial.client() as client:
        await fill(client, trial.topic, 1)
        with trial.timed():
            for number in trial.numbers():
                name = f"{trial.topic}-{number}"
                await (fill(client, name, 1) if is_used else client.admin.topics.create(name))
                await client.admin.topics.delete(name, force=True)


async def subscriptions(trial: Trial) -> None:
    async with trial.client() as client:
        await fill(client, trial.topic, 1)
        with trial.timed():
            for number in trial.numbers():
                await client.admin.subscriptions.create(trial.topic, f"s{number}")
                await client.admin.subscriptions.delete(trial.topic, f"s{number}")


def _order(number: int) -> bytes:
    return b'{"order": {"id": %d, "note": "%s"}}' % (number, body(number, 160))


async def _scattered_ids(client: Client) -> list[MessageId]:
    """Return ten ids from all parts of the long topic, which is filled at its first use."""
    try:
        await client.admin.topics.get(LONG_TOPIC)
    except TopicNotFound:
        await fill(client, LONG_TOPIC, MILLION, lambda at: {"partition_key": f"key-{at}"}, _order)
        await client.admin.subscriptions.create(LONG_TOPIC, "s", InitialPosition.Earliest)
    ordinals = [number * 3 % 10 * 99_991 + 7 for number in range(10)]
    return [await client.admin.messages.id_at(LONG_TOPIC, ordinal) for ordinal in ordinals]


async def read(trial: Trial, *, seeks: bool = False) -> None:
    async with trial.client() as client:
        first, *_ = await _scattered_ids(client)
        with trial.timed():
            reader = await client.create_reader(LONG_TOPIC)
            if seeks:
                await reader.seek(first)
            while trial.goes_on(MILLION // 2):
                trial.count += len(await reader.read_many(10_000, WAIT_MS))


async def search(trial: Trial, **query: Any) -> None:
    async with trial.client() as client:
        await _scattered_ids(client)
        with trial.timed():
            async for page in client.admin.messages.search(LONG_TOPIC, **query):
                trial.count = page.scanned_messages
                if not trial.goes_on():
                    break


async def look_up(trial: Trial, *, traces: bool) -> None:
    async with trial.client() as client:
        ids, messages = await _scattered_ids(client), client.admin.messages
        with trial.timed():
            for number in trial.numbers():
                await (messages.trace if traces else messages.get)(LONG_TOPIC, ids[number % 10])


async def seek(trial: Trial) -> None:
    async with trial.client() as client:
        get = partial(client.admin.messages.get, LONG_TOPIC)
        times_ms = [(await get(one)).publish_timestamp for one in await _scattered_ids(client)]
        reader = await client.create_reader(LONG_TOPIC)
        with trial.timed():
            for number in trial.numbers():
                await reader.seek(times_ms[number % 10])
                await reader.read_next(WAIT_MS)


READ, GET = "million-read", "get-by-id"
ROWS: Final = (
    Row("topic-create-delete", AWAIT, partial(topics, is_used=False), "topic"),
    Row("topic-use-delete", AWAIT, partial(topics, is_used=True), "topic", seconds=1),
    Row("subscription-create-delete", AWAIT, subscriptions, "subscription"),
    Row(READ, None, read),
    Row("read-after-seek", READ, partial(read, seeks=True)),
    Row("search-key", READ, partial(search, key="key-999990")),
    Row("search-content", READ, partial(search, contains=b'"id": 999990,')),
    Row("search-where", READ, partial(search, where="body.order.id = 999990")),
    Row(GET, None, partial(look_up, traces=False), "call"),
    Row("trace", GET, partial(look_up, traces=True), "call"),
    Row("seek-by-time", GET, seek, "call", seconds=1),
)
