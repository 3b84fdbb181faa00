"""Dead letters to redrive, and the messages that arrive."""

from __future__ import annotations

from broker.topic.forwarding.redrive import RedriveRequest
from magnetar.entry import EntryView, parse_prefix
from tests.broker.dead_lettering import DEAD, DeadLetterSource
from tests.broker.world import TOPIC, Node, Publisher
from tests.support.waiting import eventually

REQUEST = RedriveRequest(DEAD, "redrive")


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
