"""What DeleteRecords has deleted stays gone, except in the backlogs from before."""

import pytest

from magnetar import ConsumerType, InitialPosition, MessageId
from magnetar.admin.backlog_values import DiscardPreview
from magnetar.errors import MessageNotFound
from tests.sim.kafka import wire
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

EARLIEST = InitialPosition.Earliest
WAIT_MS = 30_000
ALL = [b"a", b"b", b"c", b"d", b"e"]
KEPT = ALL[3:]


@pytest.fixture(params=[0, 1], ids=["plain", "partitioned"])
async def ids(request, raw, sdk):
    """The ids of the records of the topic `r`. The deletion at 3 is within the second batch."""
    await sdk.admin.topics.create("r", request.param)
    for keys in (ALL[:2], ALL[2:]):
        records = [(wire.TIME_MS, key, key, ()) for key in keys]
        assert not (await raw.produce("r", wire.batch(*records))).error
    log = "r-partition-0" if request.param else "r"
    return [await sdk.admin.messages.id_at(log, offset) for offset in range(5)]


async def delete(raw, offset: int = 3) -> None:
    assert not (await raw.trim("r", offset)).error


async def rest_of(reader) -> list[bytes]:
    found = []
    while await reader.has_message_available():
        found.append((await reader.read_next(WAIT_MS)).data)
    return found


async def backlog(sdk, name: str = "s") -> list[bytes]:
    return [one.data for one in await sdk.admin.subscriptions.peek("r", name, 10)]


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_readers_and_new_subscriptions_begin_at_the_start(raw, sdk, ids, is_compacted):
    await delete(raw)
    if is_compacted:
        await sdk.admin.topics.compact("r")

        async def is_done():
            return (await sdk.admin.topics.stats("r")).compaction.messages

        await eventually(is_done)
    await sdk.admin.topics.unload("r")

    async with sdk.create_reader("r") as reader:
        assert await rest_of(reader) == KEPT
        await reader.seek(MessageId.earliest)
        assert await rest_of(reader) == KEPT
    async with sdk.create_table_view("r") as table:
        assert sorted(table.values()) == KEPT
    async with sdk.subscribe("r", "subscribed", initial_position=EARLIEST) as consumer:
        assert (await consumer.receive(WAIT_MS)).data == KEPT[0]
    await sdk.admin.subscriptions.create("r", "s", EARLIEST)
    assert await backlog(sdk) == KEPT


async def test_a_reader_that_names_a_deleted_record_begins_at_the_start(raw, sdk, ids):
    await delete(raw)

    async with sdk.create_reader("r" + "-partition-0" * (ids[0].partition + 1), ids[0]) as reader:
        assert await rest_of(reader) == KEPT


async def test_an_open_reader_passes_them(raw, sdk, ids):
    await sdk.admin.policies.set({"subscription_dispatch_rate_messages": 1}, topic="r")
    async with sdk.create_reader("r", receiver_queue_size=1) as reader:
        await delete(raw, 4)
        await sdk.admin.policies.set({"subscription_dispatch_rate_messages": None}, topic="r")

        # The first batch may have been on its way.
        assert [one for one in await rest_of(reader) if one not in ALL[:2]] == ALL[4:]


async def test_nobody_waits_for_a_deleted_last_record(raw, sdk, ids):
    await delete(raw, 5)

    assert not await sdk.admin.messages.last_ids("r")
    assert not await sdk.admin.messages.first_ids("r", 0)
    async with sdk.create_reader("r") as reader:
        assert not await reader.has_message_available()
    async with sdk.create_table_view("r") as table:
        assert not table


async def test_operators_do_not_find_them(raw, sdk, ids):
    await delete(raw)
    messages = sdk.admin.messages

    assert [one.data async for page in messages.search("r") for one in page.messages] == KEPT
    assert (await sdk.admin.topics.stats("r")).messages == len(KEPT)
    assert [*await messages.first_ids("r", 0)] == [ids[3]]
    assert (await messages.get("r", ids[3])).data == KEPT[0]
    for call in (messages.get, messages.trace):
        with pytest.raises(MessageNotFound, match="deleted"):
            await call("r", ids[2])
    with pytest.raises(MessageNotFound, match="starts at offset 3"):
        await messages.id_at("r" + "-partition-0" * (ids[0].partition + 1), 2)


async def test_a_subscription_keeps_its_backlog_and_a_seek_adds_no_deleted_record(raw, sdk, ids):
    calls = sdk.admin.subscriptions
    async with sdk.subscribe(
        "r", "s", consumer_type=ConsumerType.Shared, initial_position=EARLIEST
    ) as consumer:
        for message in [await consumer.receive(WAIT_MS) for _ in ALL]:
            if message.data != b"b":
                await consumer.acknowledge(message)
    await calls.create("r", "late", InitialPosition.Latest)
    await delete(raw)

    trace = await sdk.admin.messages.trace("r", ids[1])
    assert (trace.state, trace.message) == ("deleted", None)
    assert [one.state for one in trace.subscriptions if one.name == "s"] == ["failed"]
    assert await calls.preview_discard("r", "late", seek_to=EARLIEST) == DiscardPreview(0, 2)
    for name in ("s", "late"):
        await calls.seek("r", name, EARLIEST)
    await sdk.admin.topics.unload("r")

    assert await backlog(sdk) == [b"b", *KEPT]
    assert await backlog(sdk, "late") == KEPT
