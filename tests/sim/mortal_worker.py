"""Workers that crash on poison messages and are replaced by new ones.

A worker handles one message at a time. Like the SDK, it reports a suspect message before handling
it, handles a message alone on its last attempt, and reconnects after a lost link.
"""

from collections import Counter, deque
from typing import TYPE_CHECKING, NamedTuple

from broker.api.requests import (
    Delivery,
    HoldFailedKeys,
    InitialPosition,
    MessagePosition,
    OpenConsumer,
)
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import ConnectionFailed
from tests.sim import messages
from tests.sim.client_process import OPEN_TIMEOUT_S, SimConsumer, Stream
from tests.sim.history import Place

if TYPE_CHECKING:
    from tests.sim.cluster_world import ClusterWorld

Name = tuple[str, int]


class Died(ConnectionFailed):
    """A message killed its worker."""


class Job(NamedTuple):
    """A message that waits to be handled."""

    name: Name
    position: MessagePosition
    suspect: bool
    last_chance: bool


class Death(NamedTuple):
    """The crash of a worker on a message. `token` is the return token of the worker's stream."""

    name: Name
    token: str
    after_heal: bool


class Losses:
    """The workers that were lost while handling each message. Only these losses may count."""

    def __init__(self) -> None:
        self.of: Counter[Name] = Counter()
        self.deaths: list[Death] = []
        self.unnoticed: set[str] = set()
        """Return tokens of the streams whose topic began to close before a crash could count."""
        self.expected_until_s: dict[str, float] = {}
        """For each lost stream, the end of its grace period. A crash counts only then."""

    def owner_changed(self, now_s: float) -> None:
        self.unnoticed.update(
            token for token, until_s in self.expected_until_s.items() if now_s < until_s
        )

    def check(self, dead: set[Name], max_deliveries: int) -> list[str]:
        """Check the number of workers that each message killed (I30).

        The limit holds under each owner despite any faults, and across owners once the faults are
        healed. An owner that is unloading the topic cannot count a death.
        """
        by_owner = Counter((one.name, one.token.partition("-")[0]) for one in self.deaths)
        after_heal = Counter(
            one.name for one in self.deaths if one.after_heal and one.token not in self.unnoticed
        )
        return (
            [
                f"I30 {name} is a dead letter after only {self.of[name]} lost workers"
                for name in sorted(dead)
                if self.of[name] < max_deliveries
            ]
            + [
                f"I30 {name} killed {deaths} workers and is not a dead letter"
                for name, deaths in sorted(after_heal.items())
                if deaths > max_deliveries + 1
            ]
            + [
                f"I30 {name} killed {deaths} workers in epoch {epoch} and is not a dead letter"
                for (name, epoch), deaths in sorted(by_owner.items())
                if deaths > max_deliveries + 1
            ]
        )


class MortalWorker(SimConsumer):
    """A consumer that crashes on poison messages."""

    def __init__(self, world: ClusterWorld, name: str, subscription: str) -> None:
        super().__init__(world, name, subscription)
        self._jobs: deque[Job] = deque()
        self._in_flight: dict[Name, MessagePosition] = {}
        """The messages that were begun and are not known to be durably acknowledged."""
        self._return_token = ""

    async def use_stream(self, stream: Stream, relay: bool) -> None:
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
                    unacknowledged=[*self._in_flight.values()],
                ),
                relay,
            )
        )
        opened = await stream.receive(OPEN_TIMEOUT_S)
        self._return_token = opened.return_token
        world.subscribed = True
        if self._in_flight:
            self._acknowledge_again(stream)
        stream.send(messages.Permits(config.permits))
        try:
            while not self.finished():
                if not self._jobs:
                    self._take(stream, await stream.receive())
                    continue
                await self._handle(stream, self._jobs.popleft())
        except ConnectionFailed as error:
            world.losses.of.update(list(self._in_flight))
            if isinstance(error, Died):
                self._in_flight, self._return_token = {}, ""
                await self.clock.sleep(self.random.uniform(0.0, 0.2))
            raise
        stream.send(messages.Close())
        await self.clock.sleep(0.05)

    async def _handle(self, stream: Stream, job: Job) -> None:
        world = self.world
        if job.last_chance:
            await self._await_responses(stream)
        if job.suspect:
            stream.send(messages.Begin(self._request([]), [job.position]))
            await self._await_responses(stream, all_but=len(self._requests) - 1)
        self._in_flight[job.name] = job.position
        if world.is_poison(job.name):
            after_heal = world.healed and not world.repair.refilling
            world.losses.deaths.append(Death(job.name, self._return_token, after_heal))
            raise Died(f"{job.name} ended it")
        await self.clock.sleep(self.random.uniform(0.0, 0.004))
        world.history.acknowledgements_sent.add(job.name)
        stream.send(messages.Acknowledge(self._request([job.name]), [job.position], None))
        stream.send(messages.Permits(1))
        if job.last_chance:
            await self._await_responses(stream)

    def _acknowledge_again(self, stream: Stream) -> None:
        """Resend the acknowledgements that were in flight when the link was lost."""
        names = [*self._in_flight]
        self.world.history.acknowledgements_sent.update(names)
        stream.send(messages.Acknowledge(self._request(names), [*self._in_flight.values()], None))

    def _request(self, names: list[Name]) -> int:
        self._last_request += 1
        self._requests[self._last_request] = names
        return self._last_request

    async def _await_responses(self, stream: Stream, all_but: int = 0) -> None:
        """Wait until at most `all_but` requests are in flight."""
        while len(self._requests) > all_but:
            self._take(stream, await stream.receive(OPEN_TIMEOUT_S))

    def _take(self, stream: Stream, response: object) -> None:
        if isinstance(response, messages.Deliveries):
            for delivery in response.deliveries:
                self._queue(stream, delivery)
        elif isinstance(response, messages.Done):
            names = self._requests[response.request_id]
            self._done(response)
            if response.error is None:
                for name in names:
                    self._in_flight.pop(name, None)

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
            if name in self._in_flight:  # on another link; the acknowledgement is under way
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
