"""A pull consumer that calls the broker directly."""

from dataclasses import dataclass, field

from broker.api.requests import (
    Delivery,
    InitialPosition,
    MessagePosition,
    OpenConsumer,
    PullRequest,
    Settlement,
    SubscriptionKind,
)
from broker.selector import parse_filter
from broker.topic.pulling.pull_sessions import PullSessions
from broker.topic.pulling.pull_trim import delivered_mask
from magnetar.entry import EntryView, parse_prefix
from tests.broker.world import TOPIC, Node, Publisher, position_of

SHARED = SubscriptionKind.SHARED
SOON_S = 0.02


@dataclass
class Puller:
    """Pulls from the subscription `s`, by calls to the broker's core."""

    node: Node
    name: str = "me"
    kind: SubscriptionKind = SHARED
    tags: str = "*"
    deliveries: list[Delivery] = field(default_factory=list)
    end_of_topic: bool = False
    max_deliveries: int = 0

    @property
    def opening(self) -> OpenConsumer:
        return OpenConsumer(
            TOPIC,
            "s",
            self.kind,
            InitialPosition.EARLIEST,
            consumer_name=self.name,
            filter=parse_filter(self.tags, ""),
            max_deliveries=self.max_deliveries,
        )

    async def pulls(self) -> PullSessions:
        return (await self.node.topic(TOPIC)).pulls

    async def pull(
        self,
        max_messages: int = 10,
        wait_s: float = SOON_S,
        max_bytes: int = 0,
        lease_s: float = 30.0,
    ) -> list[bytes]:
        pulls = await self.pulls()
        result = await pulls.receive(
            self.opening, PullRequest(max_messages, max_bytes, wait_s, lease_s)
        )
        self.deliveries, self.end_of_topic = result.deliveries, result.end_of_topic
        return [payload for one in self.deliveries for payload in payloads(one)]

    @property
    def positions(self) -> list[MessagePosition]:
        """The positions of the messages of the last pull."""
        return [position_of(one, mask=delivered_mask(one)) for one in self.deliveries]

    @property
    def counts(self) -> list[int]:
        return [one.redelivery_count for one in self.deliveries]

    async def settle(self, **fields: object) -> None:
        await (await self.pulls()).settle(Settlement("s", self.name, **fields))  # type: ignore[arg-type]

    async def acknowledge(self) -> None:
        await self.settle(individual=self.positions)

    async def time_passes(self, seconds: float) -> None:
        self.node.clock.ahead_s += seconds
        (await self.pulls()).expire()
        (await self.node.topic()).wake_dispatch()


def payloads(delivery: Delivery) -> list[bytes]:
    view = EntryView(parse_prefix(delivery.entry)[1])
    skip = int.from_bytes(delivery.skip, "little")
    return [view.payload(index) for index in range(view.count) if not skip >> index & 1]


def numbered(*numbers: int) -> list[bytes]:
    return [b"%d" % number for number in numbers]


async def filled(node: Node, messages: int, batch: int = 1) -> Publisher:
    publisher = await Publisher.open(node, "p")
    for first in range(0, messages, batch):
        await publisher.publish(*numbered(*range(first, min(first + batch, messages))))
    return publisher
