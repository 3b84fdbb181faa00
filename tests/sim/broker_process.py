"""A real broker core behind a simulated port."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from broker.api.requests import SYSTEM, Delivery
from broker.cluster.ownership.ownership import ProbeResult
from broker.peers.directory import PeerDirectory
from broker.service.broker import Broker
from broker.service.context import BrokerContext
from broker.settings import BlockLimits, BrokerLimits, BrokerSettings, ReplicationLimits
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.forwarding.forward_queue import QueueLimits
from broker.topic.publishing.producer_session import ProducerSession
from broker.topic.replication.link import Dialer, NoDialer
from broker.topic.schedule.interface import ScheduleResult
from broker.topic.schedule.schedule import Schedule
from magnetar.entry import SchedulePlace
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.ids import BrokerId
from magnetar.runtime.network import Address
from metadata.pausable import PausableStore
from tenants.resolver import PolicyResolver
from tests.sim import balancing, messages
from tests.sim.forwarder import SimForwarder
from tests.sim.log_owner import LedgerUser
from tests.sim.network import Side, SimNetwork

if TYPE_CHECKING:
    from tests.sim.cluster_world import ClusterWorld

BROKER_PORT = 6650
QUEUE_LIMITS = QueueLimits(
    max_batch_bytes=1_500, max_batch_messages=2, kept_bytes=2_000, retry_min_s=0.1, retry_max_s=0.5
)
REPLICATION = ReplicationLimits(
    window_bytes=3_000,
    frame_bytes=600,
    heartbeat_s=0.8,
    timeout_s=1.5,
    retry_max_s=0.2,
    scan_interval_s=0.5,
)
LISTED_AT_ONCE = 7
BLOCKS = BlockLimits(message_bytes=400, messages=4, tombstones=2, names=3)


class SimProbe:
    """Probes another broker by sending a hello to its port."""

    def __init__(self, network: SimNetwork) -> None:
        self._network = network

    async def probe(self, address: Address, timeout_s: float) -> ProbeResult:
        responded = asyncio.Event()
        try:
            async with asyncio.timeout(timeout_s):
                link = await self._network.connect(
                    address, lambda _: responded.set(), lambda: None, timeout_s
                )
                link.send_object(messages.Hello())
                await responded.wait()
                link.close()
                return ProbeResult.ALIVE
        except TimeoutError:
            return ProbeResult.SILENT
        except ConnectionFailed as error:
            refused = "refused" in str(error)
            return ProbeResult.REFUSED if refused else ProbeResult.SILENT

    async def is_ready(self, address: Address, timeout_s: float) -> bool:
        """Treat every live broker as ready. Brokers must tolerate such false positives."""
        return await self.probe(address, timeout_s) is ProbeResult.ALIVE


class BrokerProcess(LedgerUser):
    """A broker whose clients send the messages of `tests.sim.messages`."""

    world: ClusterWorld

    def __init__(self, world: ClusterWorld, name: str) -> None:
        super().__init__(world, name)
        self.broker: Broker | None = None
        self.wants_to_drain = self.wants_to_stop = False

    def begin(self) -> None:
        self.broker = None
        self.wants_to_stop = False

    def dialer(self) -> Dialer:
        return NoDialer()

    def adjusted(self, context: BrokerContext) -> BrokerContext:
        return context

    async def main(self) -> None:
        assert self.host is not None and self.store is not None
        ledgers = await self.open_ledgers()
        self.network = SimNetwork(self.world.fabric, self.host)
        address = Address(self.name, BROKER_PORT)
        config = self.world.config
        limits = BrokerLimits(
            memory_budget_bytes=config.memory_budget_bytes,
            tail_cache_bytes=4_000,
            read_ahead_bytes=2_000,
            read_ahead_entries=20,
            frame_bytes=2_000,
            checkpoint_entries=config.checkpoint_entries,
            state_compaction_bytes=1_500 if config.seed % 3 else 30_000,
            state_snapshot_records=4,
            maintenance_interval_s=0.5,
            takeover_pause_s=1.0,
            load_timeout_s=6.0,
            drain_timeout_s=2.0,
            remembered_batches=64,
            idle_unload_s=5.0,
            partition_removal_delay_s=0.5,
            pending_publish_bytes=4_000,
            schedule_entry_messages=5,
            schedule_entry_bytes=400,
            schedule_entries_in_flight=2,
            schedule_memory_bytes=config.schedule_memory_bytes,
            schedule_ledger_bytes=2_000,
            schedule_runs=config.schedule_runs,
            schedule_runs_merged=2,
            schedule_garbage_bytes=300,
            schedule_blocks=BLOCKS,
            compaction_keys=20,
            compaction_block_bytes=400,
            compaction_retry_s=0.3,
            topic_page_ledgers=config.page_ledgers,
            replication=REPLICATION,
            balance=balancing.EAGER if config.hand_offs else balancing.OFF,
        )
        context = BrokerContext(
            settings=BrokerSettings(BrokerId(self.name), limits=limits, queues=QUEUE_LIMITS),
            store=PausableStore(self.store),
            ledgers=ledgers,
            resolver=PolicyResolver(self.store, defaults=self.world.policies),
            peers=PeerDirectory(self.store, self.clock),
            clock=self.clock,
            random=self.chance(),
            probe=SimProbe(self.network),
            address=address,
            forwarder=SimForwarder(self.network, address, self.world.rare),
            connect=partial(balancing.SimPeer, self.network),
            dialer=self.dialer(),
        )
        if offloads := self.world.offloads:
            limits = replace(limits, topic_scan_interval_s=3.0)
            settings = replace(context.settings, limits=limits, offload=offloads.plan.limits)
            context = replace(context, settings=settings, object_store=offloads.connect(self))
        if backups := self.world.backups:
            settings = replace(context.settings, backup=offloads.plan.backup_limits)
            context = replace(context, settings=settings, send_cut=partial(backups.send_cut, self))
        broker = Broker(self.adjusted(context))
        await broker.start()
        await self.network.listen(address, self._accept)
        self.broker = broker
        if backups:
            await backups.serve(self)
        if offloads:
            self.world.loop.spawn(self.host.run_queue, offloads.read_cold(broker, self.chance()))
        if config.hand_offs:
            self.world.loop.spawn(self.host.run_queue, balancing.operate(self))

    def _accept(self, link: Side):  # type: ignore[no-untyped-def]
        connection = ClientConnection(self, link)
        return connection.on_message, connection.on_closed


class ClientConnection:
    """A connection from a client, for a lookup, a producer, a consumer or a relay."""

    def __init__(self, process: BrokerProcess, link: Side) -> None:
        assert process.broker is not None
        self._process = process
        self._broker = process.broker
        self._link = link
        self._producer: ProducerSession | None = None
        self._consumer: ConsumerSession | None = None
        self._onward: Side | None = None
        self._unpublished: list[Any] = []
        self._closed = False
        self._task: asyncio.Task[None] | None = None
        self._changes: set[asyncio.Task[None]] = set()

    def on_message(self, message: Any) -> None:
        match message:
            case messages.Hello():
                self._link.send_object(messages.Hello())
            case messages.Lookup():
                self._start(self._look_up(message))
            case messages.PeerCall():
                self._start(self._serve_peer_call(message))
            case messages.ChangeSchedule():
                self._spawn(self._changed(message))
            case messages.OpenProducer() | messages.Subscribe():
                self._start(self._relay(message) if message.relay else self._open(message))
            case messages.Close():
                if self._consumer is not None:
                    self._consumer.close()
                self.on_closed()
                self._link.close()
            case _ if self._onward is not None:
                self._onward.send_object(message)
            case _:
                self._take(message)

    def _take(self, message: Any) -> None:
        match message:
            case messages.Publish() if self._producer is not None:
                has_budget = self._process.world.config.memory_budget_bytes
                if self._unpublished or (
                    has_budget and self._producer.must_wait(_size_of(message))
                ):
                    if not self._unpublished:
                        self._spawn(self._publish_waiting(self._producer))
                    self._unpublished.append(message)
                    return
                try:
                    for batch in message.batches:
                        self._producer.publish(batch)
                except MagnetarError as error:
                    self._end(error)
            case messages.Permits() if self._consumer is not None:
                self._consumer.add_permits(message.messages)
            case messages.Acknowledge() if self._consumer is not None:
                done = self._process.world.watch.acknowledged(
                    self._consumer, message.individual, self._done(message.request_id)
                )
                self._consumer.acknowledge(message.individual, message.cumulative, done)
            case messages.Begin() if self._consumer is not None:
                self._consumer.begin(message.positions)
                self._link.send_object(messages.Done(message.request_id, None))
            case messages.Redeliver() if self._consumer is not None:
                self._consumer.redeliver(message.positions)
            case messages.GiveBack() if self._consumer is not None:
                self._process.world.watch.returned(
                    self._consumer, message.positions, message.delay_ms
                )
                self._consumer.negative(
                    message.positions, message.delay_ms, counted=message.counted
                )

    async def _publish_waiting(self, producer: ProducerSession) -> None:
        try:
            while self._unpublished:
                await producer.ready(_size_of(self._unpublished[0]))
                for batch in self._unpublished.pop(0).batches:
                    producer.publish(batch)
        except MagnetarError as error:
            self._end(error)

    def _deliver(self, found: list[Delivery]) -> None:
        if self._consumer is not None:
            self._process.world.watch.delivered(self._consumer, found)
        self._link.send_object(messages.Deliveries(found))

    def _done(self, request_id: int) -> Callable[[MagnetarError | None], None]:
        return lambda error: self._link.send_object(messages.Done(request_id, error))

    def _spawn(self, work: Any) -> None:
        """Start a task that ends with the link, as a real RPC does."""
        task = asyncio.ensure_future(work)
        self._changes.add(task)
        task.add_done_callback(self._changes.discard)

    async def _changed(self, request: messages.ChangeSchedule) -> None:
        world = self._process.world
        results: list[ScheduleResult] = []
        failure, owned = None, world.owner_process() is self._process
        try:
            schedule = (await self._broker.existing_topic(request.topic)).schedule
            if not request.places:
                await self._list(schedule)
            elif request.deliver_at_ms is None:
                results = await schedule.cancel(request.places)
            else:
                (place,) = request.places
                results = [await schedule.move(place, request.deliver_at_ms)]
        except MagnetarError as error:
            failure = error
        owned = owned and world.owner_process() is self._process
        self._link.send_object(
            messages.ScheduleResponse(request.request_id, results, owned, failure)
        )

    async def _list(self, schedule: Schedule) -> None:
        """List all pages and find all keys. Check the result unless this broker was replaced."""
        world, requested_s = self._process.world, self._process.world.loop.time()
        owned = world.owner_process() is self._process
        listed: set[SchedulePlace] = set()
        page = await schedule.list(limit=LISTED_AT_ONCE)
        while True:
            listed.update(one.place for one in page.messages)
            if not page.cursor:
                break
            page = await schedule.list(limit=LISTED_AT_ONCE, cursor=page.cursor)
        keys = [*world.schedule.keys.by_key]
        found = await asyncio.gather(*map(schedule.keys.find, keys)) if keys else ()
        if owned and world.owner_process() is self._process:
            clock_ms = max(broker.clock.latest_ms for broker in world.brokers)
            world.schedule.listed(
                listed, dict(zip(keys, found, strict=True)), requested_s, clock_ms
            )

    def _start(self, work: Any) -> None:
        self._task = asyncio.ensure_future(self._guard(work))

    async def _guard(self, work: Any) -> None:
        try:
            await work
        except MagnetarError as error:
            self._end(error)

    def _end(self, error: MagnetarError) -> None:
        if not self._closed:
            self._link.send_object(messages.Ended(error))
            self._link.close()
            self.on_closed()

    async def _serve_peer_call(self, call: messages.PeerCall) -> None:
        result = await getattr(self._broker.balancer, call.method)(*call.arguments)
        self._link.send_object(messages.PeerResponse(result))

    async def _look_up(self, message: messages.Lookup) -> None:
        try:
            result = await self._broker.lookup(SYSTEM, message.topic, message.unreachable_address)
            self._link.send_object(messages.LookedUp(result))
        except MagnetarError as error:
            self._link.send_object(messages.LookedUp(None, error))

    async def _open(self, message: messages.OpenProducer | messages.Subscribe) -> None:
        if isinstance(message, messages.OpenProducer):
            producer = await self._broker.open_producer(
                SYSTEM,
                message.topic,
                message.name,
                message.epoch,
                lambda receipts: self._link.send_object(messages.Receipts(receipts)),
                self._end,
            )
            if self._closed:
                producer.close()
                return
            self._producer = producer
            self._link.send_object(
                messages.ProducerOpened(
                    producer.producer_name,
                    producer.producer_epoch,
                    producer.last_sequence_id,
                    producer.max_message_size_bytes,
                )
            )
        else:
            consumer = await self._broker.open_consumer(
                SYSTEM, message.request, self._deliver, self._end
            )
            if self._closed:
                consumer.close()
                return
            self._consumer = consumer
            self._link.send_object(messages.Subscribed(consumer.consumer_id, consumer.return_token))

    async def _relay(self, message: Any) -> None:
        """Relay the stream to the topic's owner."""
        produces = isinstance(message, messages.OpenProducer)
        topic = message.topic if produces else message.request.topic
        owner = await self._broker.owner_address(SYSTEM, topic)
        if owner is None:
            await self._open(message)
            return
        onward = await self._process.network.connect(
            owner, self._link.send_object, self._link.close, 0.5
        )
        if self._closed:
            onward.close()
            return
        self._onward = onward
        onward.send_object(
            messages.OpenProducer(message.topic, message.name, message.epoch)
            if isinstance(message, messages.OpenProducer)
            else messages.Subscribe(message.request)
        )

    def on_closed(self) -> None:
        if self._closed:
            return
        self._closed = True
        for change in self._changes:
            change.cancel()
        if self._producer is not None:
            self._producer.close()
        if self._consumer is not None:
            world = self._process.world
            topic = self._broker.registry.get(world.topic)
            if topic is None or topic.closing:
                world.losses.unnoticed.add(self._consumer.return_token)
            else:
                until_s = world.loop.time() + topic.policies.consumer_return_ms / 1000
                world.losses.expected_until_s[self._consumer.return_token] = until_s
            self._consumer.connection_lost()
        if self._onward is not None:
            self._onward.close()


def _size_of(message: messages.Publish) -> int:
    return sum(map(len, message.batches))
