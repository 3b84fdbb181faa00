"""Dead letters to redrive, and the messages that arrive."""

from broker.topic.forwarding.redrive import RedriveRequest
from magnetar import Client, ConsumerType, DeadLetterPolicy, InitialPosition
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import SubscriptionNotFound, TopicNotFound
from tests.broker.dead_lettering import DEAD, DeadLetterSource
from tests.broker.world import TOPIC, Node, Publisher
from tests.support.waiting import eventually

REQUEST = RedriveRequest(DEAD, "redrive")
WAIT_MS = 30_000


async def fail(client: Client, topic: str, name: str, count: int, dead: str | None = None) -> None:
    """Turn a subscription's next messages into dead letters, with the SDK."""
    async with await client.subscribe(
        topic,
        name,
        consumer_type=ConsumerType.Shared,
        initial_position=InitialPosition.Earliest,
        dead_letter_policy=DeadLetterPolicy(1, dead),
    ) as consumer:
        for _ in range(count):
            consumer.negative_acknowledge(await consumer.receive(WAIT_MS), 0)
        await eventually(lambda: waiting(client, topic, name), [])


async def waiting(client: Client, topic: str, subscription: str) -> list[str]:
    """Return a subscription's backlog, which is empty if the subscription does not exist yet."""
    try:
        found = await client.admin.subscriptions.peek(topic, subscription, 100)
    except TopicNotFound, SubscriptionNotFound:
        return []
    return [message.data.decode() for message in found]


async def given_up(node: Node, *payloads: bytes, **columns: object) -> DeadLetterSource:
    """Publish the messages, and turn them into dead letters of the subscription `s`."""
    publisher = await Publisher.open(node, "p")
    publisher.session.publish(publisher.batch(*payloads, **columns))
    await eventually(lambda: bool(publisher.receipts))
    stored = publisher.receipts[0]
    publisher.session.close()
    source = await DeadLetterSource.open(node)
    await source.give(stored.ledger_id, stored.entry_id, (1 << len(payloads)) - 1)
    await source.wait_done()
    return source


async def messages(node: Node, topic: str = TOPIC) -> list[tuple[EntryView, int]]:
    log = (await node.topic(topic)).log
    found = []
    for entry in await log.read(await log.before_ordinal(0), 1_000, 1 << 24):
        view = EntryView(parse_prefix(entry.body)[1])
        found += [(view, index) for index in range(view.count)]
    return found


async def payloads(node: Node, topic: str = TOPIC) -> list[bytes]:
    return [view.payload(index) for view, index in await messages(node, topic)]
