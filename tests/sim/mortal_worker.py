"""Workers that some messages end: they die without a word, and new ones take their place.

One message after the other is handled. As the SDK does, a worker tells the broker of suspects
before it handles them, handles those on their last chance alone, and comes back after a cut.
"""

from __future__ import annotations

from collections import Counter, deque
from typing import TYPE_CHECKING, NamedTuple

from broker.api import Delivery, HoldFailedKeys, InitialPosition, MessagePosition, OpenConsumer
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import ConnectionFailed
from tests.sim import messages
from tests.sim.client_process import OPEN_TIMEOUT_S, SimConsumer, Stream
from tests.sim.history import Place

if TYPE_CHECKING:
    from tests.sim.cluster_world import ClusterWorld

Name = tuple[str, int]


class Died(ConnectionFailed):
    """The message ended its worker."""


class Job(NamedTuple):
    """A message that waits to be handled."""

    name: Name
    position: MessagePosition
    suspect: bool
    last_chance: bool


class Death(NamedTuple):
    """A message ended the worker whose stream had this return token."""

    name: Name
    token: str
    in_peace: bool


class Losses:
    """How often workers were lost with which messages in hand, which is all that may count."""

    def __init__(self) -> None:
        self.of: Counter[Name] = Counter()
        self.deaths: list[Death] = []
        self.unnoticed: set[str] = set()
        """Return tokens of the streams whose topic began to close before their end was seen."""

    def judge(self, dead: set[Name], max_deliveries: int) -> list[str]:
        """I30. Deaths are limited under each owner, whatever faults there are, and over all owners
        once the faults are healed. An owner that is giving the topic up cannot count a death."""
        by_owner = Counter((one.name, one.token.partition("-")[0]) for one in self.deaths)
        in_peace = Counter(
            one.name for one in self.deaths if one.in_peace and one.token not in self.unnoticed
        )
        return (
            [
                f"I30 {name} was given up, though only {self.of[name]} workers were lost with it"
                for name in sorted(dead)
                if self.of[name] < max_deliveries
            ]
            + [
                f"I30 {name} ended {deaths} workers and was not given up"
                for name, deaths in sorted(in_peace.items())
                if deaths > max_deliveries + 1
            ]
            + [
                f"I30 {name} ended {deaths} workers in epoch {epoch} and was not given up"
                for (name, epoch), deaths in sorted(by_owner.items())
                if deaths > max_deliveries + 1
            ]
        )


class MortalWorker(SimConsumer):
    """See above."""

    def __init__(self, world: ClusterWorld, name: str, subscription: str) -> None:
        super().__init__(world, name, subscription)
        self._jobs: deque[Job] = deque()
        self._in_hand: dict[Name, MessagePosition] = {}
        """Begun, and not known to be durably acknowledged."""
        self._return_token = ""

    async def converse(self, stream: Stream, relay: bool) -> None:
        world, config = self.world, self.world.config
        self._jobs.clear()
        self._requests, self._last_request = {}, 0
        stream.send(
            messages.Subscribe(
                OpenConsumer(
                    world.topic,
                    self.subscription,
                    self.kind,
                    InitialPosition.EARLIEST,
                    consumer_name=self.name,
                    hold_failed_keys=HoldFailedKeys.PASS,
                    max_deliveries=config.max_deliveries,
                    reports_begun=True,
                    return_token=self._return_token,
                    unacknowledged=[*self._in_hand.values()],
                ),
                relay,
            )
        )
        opened = await stream.receive(OPEN_TIMEOUT_S)
        self._return_token = opened.return_token
        world.subscribed = True
        if self._in_hand:
            self._acknowledge_again(stream)
        stream.send(messages.Permits(config.permits))
        try:
            while not self.finished():
                if not self._jobs:
                    self._take(stream, await stream.receive())
                    continue
                await self._handle(stream, self._jobs.popleft())
        except ConnectionFailed as error:
            world.losses.of.update(list(self._in_hand))
            if isinstance(error, Died):
                self._in_hand, self._return_token = {}, ""
                await self.clock.sleep(self.random.uniform(0.0, 0.2))
            raise
        stream.send(messages.Close())
        await self.clock.sleep(0.05)

    async def _handle(self, stream: Stream, job: Job) -> None:
        world = self.world
        if job.last_chance:
            await self._answered(stream)
        if job.suspect:
            stream.send(messages.Begin(self._request([]), [job.position]))
            await self._answered(stream, all_but=len(self._requests) - 1)
        self._in_hand[job.name] = job.position
        if world.is_poison(job.name):
            in_peace = world.healed and not world.repair.refilling
            world.losses.deaths.append(Death(job.name, self._return_token, in_peace))
            raise Died(f"{job.name} ended it")
        await self.clock.sleep(self.random.uniform(0.0, 0.004))
        world.history.consume_asked.add(job.name)
        stream.send(messages.Acknowledge(self._request([job.name]), [job.position], None))
        stream.send(messages.Permits(1))
        if job.last_chance:
            await self._answered(stream)

    def _acknowledge_again(self, stream: Stream) -> None:
        """What was done when the link was lost."""
        names = [*self._in_hand]
        self.world.history.consume_asked.update(names)
        stream.send(messages.Acknowledge(self._request(names), [*self._in_hand.values()], None))

    def _request(self, names: list[Name]) -> int:
        self._last_request += 1
        self._requests[self._last_request] = names
        return self._last_request

    async def _answered(self, stream: Stream, all_but: int = 0) -> None:
        """Until no more than so many requests are under way."""
        while len(self._requests) > all_but:
            self._take(stream, await stream.receive(OPEN_TIMEOUT_S))

    def _take(self, stream: Stream, answer: object) -> None:
        if isinstance(answer, messages.Deliveries):
            for delivery in answer.deliveries:
                self._queue(stream, delivery)
        elif isinstance(answer, messages.Done):
            names = self._requests[answer.request_id]
            self._done(answer)
            if answer.error is None:
                for name in names:
                    self._in_hand.pop(name, None)

    def _queue(self, stream: Stream, delivery: Delivery) -> None:
        place = Place(delivery.ledger_id, delivery.entry_id)
        self.world.note_read(self.name, place, bytes(delivery.entry))
        view = EntryView(parse_prefix(delivery.entry)[1])
        skip = int.from_bytes(delivery.skip, "little")
        suspects = int.from_bytes(delivery.suspects, "little")
        for index in range(view.count):
            if skip >> index & 1:
                continue
            producer, number, _ = bytes(view.payload(index)).decode().split("/", 2)
            name = (producer, int(number))
            self.received.add(name)
            self.world.history.seen_messages.add(name)
            if name in self._in_hand:  # on another link; the acknowledgement is under way
                stream.send(messages.Permits(1))
                continue
            self._jobs.append(
                Job(
                    name,
                    MessagePosition(delivery.ledger_id, delivery.entry_id, index),
                    bool(suspects >> index & 1),
                    delivery.last_chance,
                )
            )
