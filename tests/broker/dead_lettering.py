"""Makes dead letters, and reads them back."""

from broker.api.requests import InitialPosition
from broker.topic.forwarding.dead_letters import TopicDeadLetters
from broker.topic.forwarding.forward_queue import ForwardQueue
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import MagnetarError
from tests.broker.world import TOPIC, Node, Subscriber
from tests.support.waiting import eventually

DEAD = f"{TOPIC}-s-dead"
EARLIEST = InitialPosition.EARLIEST


class DeadLetterSource:
    """Turns entries of the subscription `s` into dead letters, and collects the outcomes."""

    def __init__(self, node: Node, topic: Topic) -> None:
        self.node = node
        self.topic = topic
        self.done: list[MagnetarError | None] = []

    @classmethod
    async def open(cls, node: Node) -> DeadLetterSource:
        consumer = await Subscriber.open(node, permits=0, initial_position=EARLIEST)
        consumer.session.close()
        return cls(node, await node.topic())

    @property
    def subscription(self) -> Subscription:
        return self.topic.state.subscriptions["s"]

    @property
    def letters(self) -> TopicDeadLetters:
        return self.topic.dead_letters

    @property
    def queue(self) -> ForwardQueue:
        [queue] = self.topic.forward_queues.of("s").values()
        return queue

    async def give(
        self,
        ledger_id: int,
        entry_id: int,
        mask: int = 1,
        reason: str = "it fails",
        attempts: int = 5,
    ) -> None:
        entry = await self.topic.log.entry_at(ledger_id, entry_id)
        self.letters.forward("s", entry, mask, attempts, reason, self.done.append)

    async def wait_done(self, times: int = 1) -> None:
        await eventually(lambda: len(self.done) >= times)
        assert self.done == [None] * times


async def dead_letters(node: Node, topic: str = DEAD) -> list[tuple[EntryView, int]]:
    """Return the entry view and the index of each message in the dead-letter topic."""
    log = (await node.topic(topic)).log
    found: list[tuple[EntryView, int]] = []
    if log.end_ordinal:
        for entry in await log.read(await log.before_ordinal(0), 1_000, 1 << 24):
            view = EntryView(parse_prefix(entry.body)[1])
            found += [(view, index) for index in range(view.count)]
    return found


async def dead_payloads(node: Node, topic: str = DEAD) -> list[bytes]:
    return [view.payload(index) for view, index in await dead_letters(node, topic)]
