from dataclasses import dataclass

import pytest

from broker.api.internal_topics import TRANSACTION_TOPICS
from broker.api.requests import SYSTEM, InitialPosition, Receipt
from broker.api.transactions import Status
from broker.features.transactions.api import TransactionHandle
from broker.settings import TransactionLimits
from magnetar.entry import with_transaction
from tests.broker.world import TOPIC, Node, Publisher, Subscriber, world
from tests.support.waiting import eventually

LIMITS = TransactionLimits(resolve_interval_s=0.02)
OTHER = "persistent://public/default/other"


@dataclass
class Transaction:
    node: Node
    handle: TransactionHandle

    @classmethod
    async def begin(cls, node: Node, *topics: str, timeout_ms: int = 600_000) -> Transaction:
        requests = node.broker.transactions
        for topic in (topics := topics or (TOPIC,)):
            await node.broker.lookup(SYSTEM, topic)
        handle, _ = await requests.begin_and_add(SYSTEM, topics[0], timeout_ms, ())
        await requests.add(SYSTEM, handle, topics)
        return cls(node, handle)

    @property
    def coordinator(self) -> str:
        return f"persistent://public/default/{TRANSACTION_TOPICS[self.handle.transaction_id % 16]}"

    async def send(self, *payloads: bytes, topic: str = TOPIC, **columns) -> Receipt:
        publisher = await Publisher.open(self.node, topic=topic)
        batch = publisher.batch(*payloads, **columns)
        publisher.session.publish(with_transaction(batch, self.handle.transaction_id))
        await eventually(lambda: bool(publisher.receipts))
        publisher.session.close(permanently=True)
        return publisher.receipts[0]

    async def acknowledge(self, *positions, cumulative=None, subscription: str = "s") -> None:
        await self.node.broker.transactions.acknowledge(
            SYSTEM, self.handle.transaction_id, TOPIC, subscription, positions, cumulative
        )

    async def commit(self) -> None:
        await self.node.broker.transactions.end(SYSTEM, self.handle, Status.COMMITTED)

    async def abort(self) -> None:
        await self.node.broker.transactions.end(SYSTEM, self.handle, Status.ABORTED)


async def publish(node: Node, *payloads: bytes, topic: str = TOPIC) -> None:
    await (await Publisher.open(node, topic=topic)).publish(*payloads)


async def read_all(node: Node, topic: str = TOPIC, **options) -> list[bytes]:
    """Return what a new reader gets, up to the message that it is told is the last."""
    reader = await Subscriber.open(
        node, "", topic=topic, initial_position=InitialPosition.EARLIEST, **options
    )
    if (last := await reader.session.last_message()) is not None:
        wanted = last.ledger_id, last.entry_id
        await eventually(
            lambda: any((x.ledger_id, x.entry_id) == wanted for x in reader.deliveries)
        )
    reader.session.close()
    return reader.payloads


async def reload(node: Node, how: str, name: str = TOPIC) -> None:
    topic = await node.topic(name)
    if how == "checkpoint":
        await topic.write_checkpoint()
    elif how == "snapshot":
        await topic.state.compact()
    if how == "unload":
        await node.broker.unload(topic)
    else:
        topic.abandon()


RELOADS = pytest.mark.parametrize("how", ["crash", "checkpoint", "snapshot", "unload"])


@pytest.fixture
async def made():
    async with world() as running:
        yield running


@pytest.fixture
async def node(made):
    return await made.broker(transactions=LIMITS)
