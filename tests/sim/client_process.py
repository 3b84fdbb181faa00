"""Simulated clients: a producer built on the SDK's `ProducerCore`, and a plain consumer."""

import asyncio
import zlib
from typing import TYPE_CHECKING, Any

from broker.api.requests import (
    Delivery,
    HoldFailedKeys,
    InitialPosition,
    MessagePosition,
    OpenConsumer,
    SubscriptionKind,
)
from magnetar.entry import EntryView, SchedulePlace, parse_prefix
from magnetar.errors import ConnectionFailed, MagnetarError, OperationTimeout, TopicMoved
from magnetar.runtime.network import Address
from magnetar.schedule_key import SCHEDULE_KEY_PROPERTY
from magnetar.sending.batch import Batch, Options
from magnetar.sending.producer_core import ProducerCore, ProducerLimits
from tests.sim import messages
from tests.sim.history import Place
from tests.sim.network import Side, SimNetwork
from tests.sim.processes import Process

if TYPE_CHECKING:
    from tests.sim.cluster_world import ClusterWorld

OPEN_TIMEOUT_S = 2.0
KEEPALIVE_S = 4.0
"""A stream is closed when a response is overdue by this time, as the SDK's keep-alive does."""


class Stream:
    """A link to a broker with an inbox."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.inbox: asyncio.Queue[Any] = asyncio.Queue()
        self.link: Side | None = None

    async def open(self, address: Address) -> None:
        self.link = await self._client.network.connect(
            address, self.inbox.put_nowait, lambda: self.inbox.put_nowait(None), 0.5
        )

    async def receive(self, timeout_s: float | None = None) -> Any:
        """Return the next message, or raise ConnectionFailed on a timeout or a lost link."""
        try:
            async with asyncio.timeout(timeout_s):
                message = await self.inbox.get()
        except TimeoutError:
            raise ConnectionFailed("no answer") from None
        if message is None:
            raise ConnectionFailed("the link was lost")
        if isinstance(message, messages.Ended):
            raise message.error
        return message

    def send(self, message: Any) -> None:
        assert self.link is not None
        self.link.send_object(message)

    def close(self) -> None:
        if self.link is not None:
            self.link.close()


class Client(Process):
    """A client that looks up the owner, opens a stream, and reconnects when it is lost."""

    world: ClusterWorld
    network: SimNetwork
    topic = ""
    """The client's topic. Empty means the world's topic."""

    async def main(self) -> None:
        assert self.host is not None
        self.network = SimNetwork(self.world.fabric, self.host)
        self.random = self.chance()
        unreachable = moved_to = ""
        while not self.finished():
            try:
                address, relay = (
                    (Address.parse(moved_to), False) if moved_to else await self._find(unreachable)
                )
                unreachable, moved_to = str(address), ""
                stream = Stream(self)
                try:
                    await stream.open(address)
                    await self.use_stream(stream, relay)
                    unreachable = ""
                finally:
                    stream.close()
            except TopicMoved as error:
                moved_to = error.owner_address
                self.lost(error)
                continue
            except (ConnectionFailed, OperationTimeout) as error:
                self.lost(error)
            except MagnetarError as error:
                unreachable = ""
                self.lost(error)
            await self.clock.sleep(self.random.uniform(0.02, 0.15))

    def finished(self) -> bool:
        return False

    def lost(self, error: MagnetarError) -> None:
        """Record that the stream ended."""
        self.world.trace.note("stream lost", f"{self.name} {type(error).__name__}: {error}")

    async def use_stream(self, stream: Stream, relay: bool) -> None:
        """Use an open stream until it ends."""
        raise NotImplementedError

    async def _find(self, unreachable: str) -> tuple[Address, bool]:
        contacted = Address(self.random.choice(self.world.brokers).name, 6650)
        stream = Stream(self)
        try:
            await stream.open(contacted)
            stream.send(messages.Lookup(self.topic or self.world.topic, unreachable))
            response = await stream.receive(OPEN_TIMEOUT_S)
        finally:
            stream.close()
        if response.error is not None:
            raise response.error
        if response.result.relay:
            return contacted, True
        return Address.parse(response.result.owner_address), False


class SimProducer(Client):
    """Publishes numbered messages through `ProducerCore`, which resends after a lost stream."""

    def __init__(self, world: ClusterWorld, name: str) -> None:
        super().__init__(world, name)
        self._number = 0
        self._numbers: dict[Batch, list[int]] = {}
        self._core: ProducerCore | None = None
        self._feeding: asyncio.Task[None] | None = None

    def begin(self) -> None:
        config = self.world.config
        self._numbers = {}
        self._core = ProducerCore(
            self.clock,
            ProducerLimits(
                batch_messages=config.batch_max,
                batches_in_flight=16,
                eager_batches=6,
                frame_bytes=1_500,
                queue_bytes=20_000,
            ),
        )
        self._delays = False
        self._wake = asyncio.Event()
        self._feeding = None

    def ended(self, power_cut: bool) -> None:
        for numbers in self._numbers.values():
            for number in numbers:
                self.world.history.unknown(self.name, number)
        self._numbers = {}

    @property
    def unsettled(self) -> int:
        """The number of batches without an outcome."""
        return len(self._numbers)

    async def use_stream(self, stream: Stream, relay: bool) -> None:
        core = self._core
        assert core is not None
        stream.send(messages.OpenProducer(self.world.topic, self.name, core.producer_epoch, relay))
        opened = await stream.receive(OPEN_TIMEOUT_S)
        if opened.last_sequence_id < core.last_sequence_id:
            self.world.violations.append(
                f"I6 {self.name}/{core.last_sequence_id} is stored, but the owner remembers only"
                f" {opened.last_sequence_id}"
            )
        core.opened(opened.name, opened.epoch, opened.last_sequence_id, opened.max_message_bytes)
        if self._feeding is None:
            self._feeding = asyncio.ensure_future(self._feed())
        sender = asyncio.ensure_future(self._send(stream))
        try:
            while True:
                response = await stream.receive(KEEPALIVE_S if self._numbers else None)
                for receipt in response.receipts:
                    settled = core.receipt(
                        receipt.first_sequence_id,
                        receipt.count,
                        receipt.ledger_id,
                        receipt.entry_id,
                        receipt.error,
                    )
                    if settled is not None:
                        self._settled(settled)
                self._wake.set()
        finally:
            sender.cancel()
            core.disconnected()

    async def _send(self, stream: Stream) -> None:
        core = self._core
        assert core is not None
        while True:
            while batches := core.next_batches():
                stream.send(messages.Publish(batches))
            self._wake.clear()
            await self._wake.wait()

    def _settled(self, batch: Batch) -> None:
        history, now_s = self.world.history, self.world.loop.time()
        outcome = batch.outcome
        for index, number in enumerate(self._numbers.pop(batch)):
            if not isinstance(outcome, tuple):
                self.world.trace.note("failed", f"{self.name}/{number} {outcome!r}")
                history.failed(self.name, number)
                continue
            known = outcome[1] >= 0 and index >= batch.already_stored
            if batch.delayed:
                self.world.schedule.stored(
                    (self.name, number),
                    SchedulePlace(*outcome, index - batch.already_stored) if known else None,
                    now_s,
                )
                history.acked(self.name, number, None, now_s)
                continue
            place = Place(*outcome) if known else None
            history.acked(self.name, number, place, now_s)

    async def _feed(self) -> None:
        """Publish bursts of messages until the world's target is reached."""
        world, config, core = self.world, self.world.config, self._core
        assert core is not None
        while not world.subscribed:
            await self.clock.sleep(0.02)
        while not world.enough_published():
            if world.quiet:
                await self.clock.sleep(0.02)
                continue
            for _ in range(config.burst * (1 + config.batch_max) // 2):
                if core.pending_bytes > 8_000:
                    break
                content = f"{self.name}/{self._number}/".encode()
                content += b"x" * self.random.randrange(40)
                due_ms = self._due_ms()
                key = None if due_ms is None else self._schedule_key()
                if key is not None:  # so that the next message of the key often finds it in a run
                    due_ms += self.random.choice((0, 2_000, 3_500))
                batch = core.add(content, self._options(self._number, due_ms, key))
                self._numbers.setdefault(batch, []).append(self._number)
                world.history.sent(self.name, self._number, world.loop.time(), due_ms is not None)
                if due_ms is not None:
                    world.schedule.sent((self.name, self._number), due_ms)
                if key is not None:
                    world.schedule.keys.sent((self.name, self._number), key, world.loop.time())
                self._number += 1
            self._wake.set()
            await self.clock.sleep(config.gap_s * self.random.uniform(0.5, 1.5))

    def _due_ms(self) -> int | None:
        """Return the next message's delivery time, or None for immediate delivery.

        Delayed and immediate messages come in runs, so that batches hold several messages.
        """
        config, chance = self.world.config, self.random
        if not config.delayed_share:
            return None
        if chance.random() < 0.3:
            self._delays = chance.random() < config.delayed_share
        if not self._delays:
            return None
        longest_ms = chance.choice((150, 1_200, 1_200, 4_000))
        return self.clock.wall_ms() + chance.randrange(-20, longest_ms)

    def _schedule_key(self) -> str | None:
        count = self.world.config.schedule_keys
        return f"t{self.random.randrange(count)}" if count and self.random.random() < 0.5 else None

    def _options(self, number: int, due_ms: int | None, schedule_key: str | None) -> Options | None:
        """Return a message's key and delivery time. All producers share one set of keys."""
        keys = self.world.config.key_count
        key = f"k{zlib.crc32(f'{self.name}/{number}'.encode()) % keys}" if keys else None
        if key is None and due_ms is None:
            return None
        return Options(
            properties={SCHEDULE_KEY_PROPERTY: schedule_key} if schedule_key else None,
            partition_key=key,
            deliver_at_ms=due_ms,
            size_bytes=len(key or "")
            + (len(SCHEDULE_KEY_PROPERTY + schedule_key) + 8 if schedule_key else 0),
        )


class SimConsumer(Client):
    """A consumer that acknowledges a share of the messages that it receives."""

    def __init__(self, world: ClusterWorld, name: str, subscription: str) -> None:
        super().__init__(world, name)
        self.subscription = subscription
        self.final = False
        self.received: set[tuple[str, int]] = set()

    @property
    def kind(self) -> SubscriptionKind:
        config = self.world.config
        if config.spread:
            return SubscriptionKind[config.spread.upper()]
        return (
            SubscriptionKind.SHARED if config.subscription_shared else (SubscriptionKind.EXCLUSIVE)
        )

    def finished(self) -> bool:
        return self.world.consuming_ended and not self.final

    async def use_stream(self, stream: Stream, relay: bool) -> None:
        world, config = self.world, self.world.config
        stream.send(
            messages.Subscribe(
                OpenConsumer(
                    world.topic,
                    self.subscription,
                    self.kind,
                    InitialPosition.EARLIEST,
                    consumer_name=self.name,
                    hold_failed_keys=HoldFailedKeys.PASS,
                    max_deliveries=0 if self.final else config.max_deliveries,
                ),
                relay,
            )
        )
        await stream.receive(OPEN_TIMEOUT_S)
        world.subscribed = True
        self._requests: dict[int, list[tuple[str, int]]] = {}
        self._last_request = 0
        permits = 1_000_000 if self.final else config.permits
        stream.send(messages.Permits(permits))
        while not self.finished():
            response = await stream.receive()
            if isinstance(response, messages.Deliveries):
                for delivery in response.deliveries:
                    self._delivered(stream, delivery)
            elif isinstance(response, messages.Done):
                self._done(response)
        stream.send(messages.Close())
        await self.clock.sleep(0.05)

    def _delivered(self, stream: Stream, delivery: Delivery) -> None:
        world, config = self.world, self.world.config
        place = Place(delivery.ledger_id, delivery.entry_id)
        world.note_read(self.name, place, bytes(delivery.entry))
        _, batch = parse_prefix(delivery.entry)
        view = EntryView(batch)
        skip = int.from_bytes(delivery.skip, "little")
        acknowledged, poison, used = [], [], 0
        for index in range(view.count):
            if skip >> index & 1:
                continue
            used += 1
            producer, number, _ = bytes(view.payload(index)).decode().split("/", 2)
            key = (producer, int(number))
            self.received.add(key)
            world.history.seen_messages.add(key)
            if world.is_poison(key):
                poison.append(MessagePosition(delivery.ledger_id, delivery.entry_id, index))
            elif (
                not world.never_acknowledges(key)
                and self.random.random() < config.acknowledge_share
            ):
                acknowledged.append((key, index))
        if self.final:
            return
        if world.quiet:
            acknowledged = []
        stream.send(messages.Permits(used))
        if poison and not world.quiet:
            stream.send(messages.Redeliver(poison))
        if acknowledged:
            self._acknowledge(stream, delivery, acknowledged, used)
        elif self.random.random() < 0.1:
            stream.send(
                messages.Redeliver([MessagePosition(delivery.ledger_id, delivery.entry_id)])
            )

    def _acknowledge(
        self,
        stream: Stream,
        delivery: Delivery,
        acknowledged: list[tuple[tuple[str, int], int]],
        used: int,
    ) -> None:
        self._last_request += 1
        keys = [key for key, _ in acknowledged]
        self._requests[self._last_request] = keys
        self.world.history.acknowledgements_sent.update(keys)
        ledger_id, entry_id = delivery.ledger_id, delivery.entry_id
        positions = [MessagePosition(ledger_id, entry_id, index) for _, index in acknowledged]
        stream.send(messages.Acknowledge(self._last_request, positions, None))

    def _done(self, response: messages.Done) -> None:
        keys = self._requests.pop(response.request_id)
        if response.error is None:
            for key in keys:
                self.world.history.consumed_durably.setdefault(key, self.world.loop.time())
