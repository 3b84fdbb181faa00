"""A message keeps its receipt's id, and an acknowledgement covers only the client's messages."""

import aiohttp
import pytest

from broker.api.requests import SubscriptionKind
from broker.api.single_ids import single_entry_id
from broker.protocols.pulsar import index_support
from broker.protocols.pulsar.consumers import CUMULATIVE
from magnetar import MessageId
from magnetar.errors import MessageNotFound
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import Refused, connected
from tests.client.entry.pulsar_batches import batch, framed
from tests.sim.pulsar.batch_parts import JAVA, shown

COUNT = 20
ALL = (1 << COUNT) - 1
GO = "Pulsar Go v0.20.0"
SHARED = SubscriptionKind.SHARED
KEY_SHARED = SubscriptionKind.KEY_SHARED


async def publish(client, **fields) -> dict:
    """Send one batch with a key per message, and return its receipt's id."""
    await client.open_producer(TOPIC)
    messages = [(b"%d" % index, {"partition_key": b"k%d" % index}) for index in range(COUNT)]
    client.send("send", framed(*batch(messages, **fields)), producer_id=1)
    receipt = (await client.expect("send_receipt")).message_id
    return {"ledger_id": receipt.ledger_id, "entry_id": receipt.entry_id}


async def next_part(client) -> tuple[int, int]:
    """Return the next delivery's entry id, and a bitmap of what the application gets."""
    _, body, content = await client.next("deliver")
    return body.message_id.entry_id, sum(1 << index for index in shown(body, content))


async def consumer_stats(client):
    return await client.request("get_consumer_stats", "consumer_stats", consumer_id=1)


async def subscribe_again(client, **fields) -> None:
    await client.request("close_consumer", stream_id=1)
    await client.subscribe(TOPIC, **fields)


@pytest.mark.parametrize(
    ("version", "permits"), [(JAVA, COUNT - 1), (GO, COUNT), ("Pulsar-CPP-v4.0.0", COUNT)]
)
async def test_the_rest_of_a_batch_keeps_its_id_and_costs_the_permits_that_return(version, permits):
    async with (
        broker() as (node, _),
        connected(node.pulsar_address, client_version=version) as client,
    ):
        await client.subscribe(TOPIC, type=SHARED)
        receipt = await publish(client)
        await next_part(client)
        await client.acknowledge({**receipt, "pending": [ALL - 1]})

        await subscribe_again(client, type=SHARED, permits=100)

        assert await next_part(client) == (receipt["entry_id"], ALL - 1)
        assert (await consumer_stats(client)).permits == 100 - permits


async def test_a_part_returns_as_single_messages_if_no_index_is_acknowledged(monkeypatch):
    monkeypatch.setattr(index_support, "CONFIRM_S", 0)
    async with broker() as (node, _), connected(node.pulsar_address, client_version=GO) as client:
        await client.subscribe(TOPIC, type=SHARED)
        receipt = await publish(client)
        await next_part(client)
        await client.acknowledge({**receipt, "pending": [0b100]})
        single_id = single_entry_id(receipt["entry_id"], 2)

        await subscribe_again(client, type=SHARED)
        assert await next_part(client) == (receipt["entry_id"], 0b100)
        assert await next_part(client) == (single_id, 1)

        await subscribe_again(client, type=SHARED)
        assert await next_part(client) == (single_id, 1)
        await client.acknowledge({**receipt, "entry_id": single_id})
        assert (await consumer_stats(client)).backlog == 0


@pytest.fixture
async def divided():
    """Two Java consumers with a part of one batch each, its id, and the first one's messages."""
    async with (
        broker() as (node, _),
        connected(node.pulsar_address, client_version=JAVA) as first,
        connected(node.pulsar_address, client_version=JAVA) as second,
    ):
        await first.subscribe(TOPIC, type=KEY_SHARED, consumer_name="a")
        await second.subscribe(TOPIC, type=KEY_SHARED, consumer_name="b")
        receipt = await publish(first)
        entry_id, own = await next_part(first)
        assert entry_id == receipt["entry_id"]
        assert await next_part(second) == (entry_id, ALL ^ own)
        yield first, second, receipt, own


async def test_two_parts_at_one_consumer_are_acknowledged_apart(divided):
    first, second, receipt, own = divided
    await second.request("close_consumer", stream_id=1)
    assert await next_part(first) == (receipt["entry_id"], ALL ^ own)

    await first.acknowledge({**receipt, "pending": [own]})

    assert (await consumer_stats(first)).backlog == own.bit_count()


async def test_dead_letters_acknowledge_only_their_part_also_after_a_reconnect(divided):
    first, second, receipt, own = divided
    first.send("redeliver", consumer_id=1, message_ids=[receipt])
    entry_ids = []
    received = 0
    while received < own.bit_count():
        entry_id, part = await next_part(first)
        entry_ids.append(entry_id)
        received += part.bit_count()

    await second.request("close_consumer", stream_id=1)
    await subscribe_again(first, type=KEY_SHARED, permits=0)
    await first.acknowledge(*({**receipt, "entry_id": entry_id} for entry_id in entry_ids))

    assert (await consumer_stats(first)).backlog == COUNT - own.bit_count()


async def test_a_failed_part_keeps_its_id_once_the_other_part_is_acknowledged(divided):
    first, second, receipt, own = divided
    await second.acknowledge({**receipt, "pending": [own]})

    first.send("redeliver", consumer_id=1, message_ids=[receipt])

    assert await next_part(first) == (receipt["entry_id"], own)
    await first.acknowledge(receipt)
    assert (await consumer_stats(first)).backlog == 0


async def test_an_unexplained_acknowledgement_of_a_divided_batch_is_refused(divided):
    first, _, receipt, own = divided

    with pytest.raises(Refused, match="is divided"):
        await first.acknowledge(receipt)

    assert await next_part(first) == (receipt["entry_id"], own)
    assert (await consumer_stats(first)).backlog == COUNT


async def test_the_id_of_a_single_message_works_on_the_other_ports():
    async with (
        broker() as (node, sdk),
        connected(node.pulsar_address) as client,
        aiohttp.ClientSession(raise_for_status=True) as http,
    ):
        await sdk.admin.topics.create(TOPIC)
        await sdk.admin.subscriptions.create(TOPIC, "s")
        receipt = await publish(client)
        ledger_id = receipt["ledger_id"]
        entry_id = receipt["entry_id"] | 8 << 40  # as release 0.4.0 numbered index 7
        url = f"http://{node.admin_address}/admin/v2/persistent/public/default/t"

        response = await http.get(f"{url}/ledger/{ledger_id}/entry/{entry_id}")
        assert await response.read() == b"7"
        position = {"ledgerId": ledger_id, "entryId": entry_id}
        await http.post(f"{url}/subscription/s/resetcursor", json=position)
        assert (await sdk.admin.subscriptions.stats(TOPIC, "s")).backlog_messages == COUNT - 7

        message_id = MessageId(-1, ledger_id, entry_id, -1)
        assert (await sdk.admin.messages.trace(TOPIC, message_id)).message.data == b"7"
        consumer = await sdk.subscribe(TOPIC, "other")
        await consumer.seek(message_id)
        assert (await consumer.receive(30_000)).data == b"7"


@pytest.fixture
async def encrypted():
    """A consumer that holds an encrypted batch, the SDK's client, and the batch's id."""
    async with (
        broker() as (node, sdk),
        connected(node.pulsar_address, client_version=JAVA) as client,
    ):
        await client.subscribe(TOPIC)
        receipt = await publish(client, encryption_keys=[b"key"])
        await next_part(client)
        yield client, sdk, receipt


@pytest.mark.parametrize("kind", [0, CUMULATIVE])
async def test_acknowledgements_within_an_encrypted_batch_survive_unloading(encrypted, kind):
    client, sdk, receipt = encrypted
    await client.acknowledge({**receipt, "pending": [ALL ^ 0b11]}, type=kind)
    await client.acknowledge({**receipt, "pending": [ALL ^ 0b1000]})

    for _ in range(2):
        await sdk.admin.topics.unload(TOPIC)
        await subscribe_again(client)
        assert await next_part(client) == (receipt["entry_id"], ALL ^ 0b1011)

    assert (await consumer_stats(client)).backlog == 1
    await client.acknowledge({**receipt, "pending": [0b1011]})
    assert (await consumer_stats(client)).backlog == 0


async def test_an_id_within_an_encrypted_batch_names_the_whole_batch(encrypted):
    client, sdk, receipt = encrypted
    await client.acknowledge({**receipt, "pending": [1]})
    await client.request("close_consumer", stream_id=1)
    message_id = MessageId(partition=-1, batch_index=COUNT - 1, **receipt)

    assert (await sdk.admin.messages.get(TOPIC, message_id)).offset == 0
    assert (await sdk.admin.messages.trace(TOPIC, message_id)).message.offset == 0
    with pytest.raises(MessageNotFound):
        await sdk.admin.messages.get(TOPIC, MessageId(partition=-1, batch_index=COUNT, **receipt))
    async with await sdk.subscribe(TOPIC, "s") as consumer:
        await consumer.seek(message_id)

    await client.subscribe(TOPIC)
    assert await next_part(client) == (receipt["entry_id"], ALL)
