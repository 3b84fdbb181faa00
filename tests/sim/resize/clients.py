"""The clients of the resize workload. The producer uses the SDK's cores and its rerouting."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf

from broker.api.requests import (
    SYSTEM,
    Access,
    InitialPosition,
    Joining,
    LookupResult,
    MessagePosition,
    OpenConsumer,
    SubscriptionKind,
)
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import MagnetarError, OperationTimeout, PartitionNotFound
from magnetar.murmur3 import murmur3_32
from magnetar.runtime.network import Address
from magnetar.sending.batch import Options
from magnetar.sending.failures import Failures
from magnetar.sending.producer_core import ProducerCore, ProducerLimits
from magnetar.sending.rerouting import reroute
from magnetar.sending.ticket import Ticket, notify_waiters
from metadata.layouts import Layout
from tests.sim import messages
from tests.sim.broker_process import BROKER_PORT
from tests.sim.client_process import KEEPALIVE_S, OPEN_TIMEOUT_S, Stream
from tests.sim.log_owner import TOPIC
from tests.sim.network import SimNetwork
from tests.sim.processes import Process
from tests.sim.resize.broker import OpenPartition, call
from tests.sim.resize.record import Sent

KEYS = 7
LOST_RECEIPTS = 0.03
LIMITS = ProducerLimits(batch_messages=3, batches_in_flight=8, eager_batches=4, frame_bytes=600)


def partition_name(number: int) -> str:
    return f"{TOPIC}-partition-{number}"


class PartitionedClient(Process):
    async def main(self) -> None:
        self.network = SimNetwork(self.world.fabric, self.host)
        self.random = self.chance()
        self.record = self.world.sites.record
        await self.run()

    async def run(self) -> None:
        raise NotImplementedError

    async def ask(self, work):
        address = Address(self.random.choice(self.world.brokers).name, BROKER_PORT)
        return await call(self.network, address, work)

    async def pause(self) -> None:
        await self.clock.sleep(self.random.uniform(0.01, 0.08))

    async def look_up(self) -> LookupResult:
        while True:
            with suppress(MagnetarError):
                return await self.ask(lambda there: there.broker.lookup(SYSTEM, TOPIC))
            await self.pause()

    async def keep_open(self, number: int, use: Callable[[Stream], Awaitable[None]]) -> None:
        """Use one stream after another. Return when the partition does not exist."""
        unreachable = ""
        while True:
            stream = Stream(self)
            try:
                found = await self.ask(
                    lambda there, unreachable=unreachable: there.broker.lookup(
                        SYSTEM, partition_name(number), unreachable
                    )
                )
                unreachable = found.owner_address
                await stream.open(Address.parse(found.owner_address))
                await use(stream)
            except PartitionNotFound:
                return
            except MagnetarError as error:
                self.world.trace.note("stream lost", f"{self.name}/{number} {error!r}")
            finally:
                stream.close()
            await self.pause()


class Link:
    """A producer's link to one partition, like the SDK's `PartitionProducer`."""

    def __init__(self, producer: Producer, number: int, layout: Layout) -> None:
        self.core = ProducerCore(producer.clock, LIMITS)
        self.layout = layout
        self.is_open = self.is_missing = False
        self._producer = producer
        self._number = number
        self._created_ms = 0
        self._stream: Stream | None = None
        self.task = asyncio.ensure_future(self._run())

    def set_layout(self, layout: Layout) -> None:
        self.layout = layout
        if self._stream is not None:
            self._stream.send(layout)
        self.core.resume()
        self.send()

    def send(self) -> None:
        while self._stream is not None and (batches := self.core.next_batches()):
            self._stream.send(messages.Publish(batches))

    async def _run(self) -> None:
        await self._producer.keep_open(self._number, self._use)
        if self.core.has_unknown_outcomes:
            for batch in self.core.fail_all(OperationTimeout("the partition was removed")):
                notify_waiters(batch)
        self.is_missing = self.core.paused = self.core.outdated = True

    async def _use(self, stream: Stream) -> None:
        core, name = self.core, self._producer.name
        access = Access(layout=self.layout, topic_created_ms=self._created_ms)
        stream.send(OpenPartition(partition_name(self._number), name, core.producer_epoch, access))
        epoch, last_sequence_id, self._created_ms = (await stream.receive(OPEN_TIMEOUT_S)).result
        core.opened(name, epoch, last_sequence_id, 0)
        self._stream, self.is_open = stream, True
        if access.layout is not self.layout:
            stream.send(self.layout)
        try:
            while True:
                self.send()
                receipts = (await stream.receive(KEEPALIVE_S)).receipts
                if self._producer.random.random() < LOST_RECEIPTS:
                    return
                for one in receipts:
                    settled = core.receipt(
                        one.first_sequence_id, one.count, one.ledger_id, one.entry_id, one.error
                    )
                    if settled is not None:
                        notify_waiters(settled)
        finally:
            self._stream = None
            core.disconnected()


class Producer(PartitionedClient):
    async def run(self) -> None:
        sites = self.world.sites
        self._links: list[Link] = []
        await self._follow()
        self._feeding = asyncio.ensure_future(self._feed())
        while not sites.is_over:
            is_notified = self.random.random() < 0.03  # as by `layout_changed`, but late
            if is_notified or any(one.core.outdated for one in self._links):
                await self._follow()
            await self.clock.sleep(0.01)

    async def _follow(self) -> None:
        while (found := await self.look_up()).layout and found.layout.changing:
            await self.pause()
        if found.layout:
            self.world.check_marks(found.layout)
        layout, before = found.layout or Layout(found.partitions), self._links
        links = [
            before[n] if n < len(before) and not before[n].is_missing else Link(self, n, layout)
            for n in range(layout.partitions)
        ]
        while not all(one.is_open or one.is_missing for one in links):
            await self.clock.sleep(0.01)
        if all(one.is_open for one in links):
            for one in before:
                one.core.paused = True
            while not all(one.core.is_quiet for one in before):
                await self.clock.sleep(0.01)
            self._links = links
            reroute(
                [one.core for one in before],
                [one.core for one in links],
                lambda _old, _payload, options: self._partition_of(options.partition_key),
                Failures(),
                self.clock,
            )
            for one in links:
                if not one.is_missing:
                    one.set_layout(layout)
        for one in (*before, *links):
            if one not in self._links:
                one.task.cancel()

    def _partition_of(self, key: str) -> int:
        return murmur3_32(key) % len(self._links)

    async def _feed(self) -> None:
        world = self.world
        while not world.sites.has_published:
            if (
                world.sites.publishing
                and sum(one.core.pending_bytes for one in self._links) < 2_000
            ):
                for _ in range(self.random.randint(1, 4)):
                    self._send(f"k{self.random.randrange(KEYS)}")
            await self.clock.sleep(self.random.uniform(0.0, 0.1))

    def _send(self, key: str) -> None:
        message = Sent(len(self.record.sent), self.name, key, self.world.loop.time())
        self.record.sent.append(message)
        link = self._links[self._partition_of(key)]
        batch = link.core.add(b"%d" % message.number, Options(partition_key=key, size_bytes=2))
        Ticket(batch, len(batch.payloads) - 1, 0).add_done_callback(partial(self._done, message))
        link.send()

    def _done(self, message: Sent, ticket: Ticket) -> None:
        message.is_unknown = ticket.error is not None
        message.confirmed_s = inf if message.is_unknown else self.world.loop.time()


class Consumer(PartitionedClient):
    """Consumes each partition at its own pace. A late one does so only after the faults."""

    def __init__(self, world, name: str, *, is_late: bool = False) -> None:
        super().__init__(world, name)
        self._is_late = is_late
        self.has_subscribed = False
        world.sites.record.processed[world.name, name] = {}

    async def run(self) -> None:
        tasks: dict[int, asyncio.Task[None]] = {}
        while not self.world.sites.is_over:
            if self._is_late and self.has_subscribed and not self.world.healed:
                for task in tasks.values():
                    task.cancel()
            else:
                for number in range((await self.look_up()).partitions):
                    if number not in tasks or tasks[number].done():
                        tasks[number] = asyncio.ensure_future(
                            self.keep_open(number, partial(self._use, number))
                        )
            await self.clock.sleep(0.2)

    async def _use(self, number: int, stream: Stream) -> None:
        joining = Joining.RECONNECTING if self.has_subscribed else Joining.NEW
        request = OpenConsumer(
            partition_name(number),
            self.name,
            SubscriptionKind.EXCLUSIVE,
            InitialPosition.LATEST,
            joining=joining,
            whole_topic=True,
        )
        stream.send(messages.Subscribe(request))
        await stream.receive(OPEN_TIMEOUT_S)
        self.has_subscribed = True
        stream.send(messages.Permits(1 << 20))
        pace_s = self.random.choice((0.0, 0.01, 0.05))
        while True:
            response = await stream.receive(KEEPALIVE_S)
            for delivery in getattr(response, "deliveries", ()):
                await self.clock.sleep(self.random.uniform(0, pace_s))
                place = delivery.ledger_id, delivery.entry_id
                view = EntryView(parse_prefix(delivery.entry)[1])
                for index, payload in enumerate(view.payloads()):
                    self.record.process(self.world.name, self.name, int(payload), (*place, index))
                stream.send(messages.Acknowledge(0, [MessagePosition(*place)], None))


class Operator(PartitionedClient):
    """Resizes the topic at random, and ends with one partition."""

    is_done = False

    async def run(self) -> None:
        sites = self.world.sites
        while not sites.has_subscribed or not await self._resize(1):
            await self.pause()
        while not sites.has_published:
            await self.clock.sleep(self.random.uniform(0.1, 1.0))
            if sites.publishing:
                await self._resize(self.random.choice((1, 1, 2, 3, 4)))
        while not await self._resize(1):
            await self.pause()
        self.is_done = True

    async def _resize(self, partitions: int) -> bool:
        try:
            await self.ask(lambda there: there.resizing.resize(TOPIC, partitions))
        except MagnetarError as error:
            self.world.trace.note("resize", f"to {partitions} failed: {error!r}")
            return False
        self.world.trace.note("resize", f"to {partitions}")
        return True


class Remover(PartitionedClient):
    """Does the topic scanner's work, more often."""

    async def run(self) -> None:
        while not self.world.sites.is_over:
            await self.clock.sleep(self.random.uniform(0.1, 0.6))
            with suppress(MagnetarError):
                await self.ask(lambda there: there.resizing.remove_drained(TOPIC))
