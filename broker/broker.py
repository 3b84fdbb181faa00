"""The broker's core: which topics are its own, and the way to them. Free of any transport.

    a client's request ─▶ permit ─▶ Ownership (here, elsewhere, relay)
                                       └─ here ─▶ TopicRegistry ─▶ Topic

Whatever a client can ask for is a method here, whose first argument says who asks; the doors in
front translate and decide nothing.

SUSPENDED changes nothing for publishing and acknowledging, which fencing decides, and stops
exclusive dispatch after two thirds of the session in silence. LOST closes every topic; with its
next session the broker comes back under a new incarnation.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import replace
from functools import cached_property

from broker.access.audit import audited
from broker.access.reauthorization import Ending, Reauthorizer
from broker.access.rules import CONSUME, LOOKUP, PRODUCE, REPLICATE, WATCH, Resource
from broker.api import (
    SHARED_ACCESS,
    SYSTEM,
    Access,
    LookupResult,
    NotPermitted,
    NotServing,
    OnDeliveries,
    OnEnded,
    OnEvent,
    OnProgress,
    OnReceipts,
    OnTopics,
    OpenConsumer,
    Principal,
    PullRequest,
    RedriveProgress,
    RedriveRequest,
    Settlement,
    found_here,
)
from broker.balance.balancer import Balancer
from broker.balance.peer import Connect
from broker.catalog.topic_catalog import TopicCatalog
from broker.catalog.topic_deletion import TopicDeletion
from broker.catalog.topic_lifecycle import TopicLifecycle
from broker.catalog.topic_subscriptions import TopicSubscriptions
from broker.catalog.topic_watches import TopicWatches, namespace_of
from broker.context import BrokerContext
from broker.dispatch.consumer_session import ConsumerSession
from broker.forwarding.byte_budget import ByteBudget
from broker.forwarding.forward_queue import ForwardContext, ForwardCounters, is_forwarding
from broker.forwarding.redrive import Redrive
from broker.lag_report import report_lag
from broker.log.tail_cache import TailCache
from broker.log.topic_log import TopicLog
from broker.maintenance import Maintenance, SessionGate, log_policy
from broker.meters import MeterRegistry
from broker.ownership.claims import Claims
from broker.ownership.cut_off import CutOffWatch
from broker.ownership.membership import Membership
from broker.ownership.memory_ownership import MemoryOwnership
from broker.ownership.memory_topics import MemoryTopics
from broker.ownership.ownership import Decision, Ownership, Probe, Verdict, preferred
from broker.ownership.placement import Placement
from broker.ownership.replication_scanner import ReplicationScanner
from broker.ownership.schedule_scanner import ScheduleScanner
from broker.ownership.topic_registry import TopicRegistry
from broker.ownership.topic_scanner import TopicScanner
from broker.peers.sharing import Sharing
from broker.publishing.producer_session import ProducerSession
from broker.publishing.publishing import TopicCounters
from broker.pulling.pull_sessions import PullResult
from broker.replication.link import Link
from broker.replication.replica import Site
from broker.request_limits import check_consumer_name
from broker.schedule.memory import ScheduleMemory
from broker.subscriptions.subscription_options import dead_letter_name
from broker.topic.context import TopicContext
from broker.topic.topic import Topic
from ledger.managed_log import ManagedLog
from magnetar.errors import (
    ConsumerBusy,
    InvalidArgument,
    LedgerError,
    LedgerFenced,
    MagnetarError,
    NotFound,
    NotOwner,
    TopicNotFound,
    Unauthorized,
)
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from magnetar.wire.broker_pb2 import OpenReplication
from metadata.brokers import BrokerDirectory
from metadata.deletion_marks import DeletionMarks
from metadata.held_level import HeldLevel
from metadata.levels import SteadyLevel
from metadata.partitioned_topics import AnyTopicRecord, PartitionedTopicRecord
from metadata.replication_lag import LagReports
from metadata.shutdown import run_while_reachable, unregister_on_stop
from metadata.store import Cancel, SessionState
from metadata.topics import Owner, TopicRecord, TopicRepository
from tenants.policies import TopicPolicies

REDRIVES_AT_ONCE = 64

_log = logging.getLogger(__name__)


class Broker:
    """One broker."""

    def __init__(self, context: BrokerContext) -> None:
        store, ledgers, resolver = context.store, context.ledgers, context.resolver
        clock, random, settings = context.clock, context.random, context.settings
        probe, address = context.probe, context.address
        self._dialer = context.dialer
        self.access = context.access
        self._admissions = Reauthorizer(self.access, clock)
        self._store = store
        self.ledgers = ledgers
        self.resolver = resolver
        self.clock = clock
        self.random = random
        self.settings = settings
        self._address = address
        self._on_replaced = context.on_replaced
        self._topics = TopicRepository(
            store, self._common_level, settings.limits.topic_page_ledgers
        )
        self.catalog = TopicCatalog(store, resolver, clock)
        self.topic_subscriptions = TopicSubscriptions(store, self.catalog, self._common_level)
        self.topic_watches = TopicWatches(self.catalog, resolver, clock, settings.limits)
        self._membership = Membership(
            store, probe, clock, random, settings, address, context.more_addresses, self._replaced
        )
        self._brokers, self._me = self._membership.brokers, self._membership.me
        self.report_unreachable = self._membership.set_unreachable_bookies
        self.directory: BrokerDirectory = self._brokers.directory()
        self.peers = context.peers
        self._level = SteadyLevel(clock)
        self._stopping = False
        self._gate = SessionGate(store)
        self.cache = TailCache(settings.limits.tail_cache_bytes)
        self.counters = TopicCounters()
        self._meters = MeterRegistry(settings.metrics, clock)
        self.schedules = ScheduleMemory(settings.limits.schedule_memory_bytes, clock)
        self.forwarding = ForwardContext(
            context.forwarder,
            ByteBudget(settings.limits.forwarding_bytes),
            clock,
            random,
            ForwardCounters(),
            settings.queues,
            self._permit_dead_letters,
        )
        self._held_back: dict[str, Owner] = {}
        self._watches: dict[str, Cancel] = {}
        self._cancels: list[Cancel] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._redrives = 0
        self._assemble_ownership(probe, context.connect)

    def _assemble_ownership(self, probe: Probe, connect: Connect) -> None:
        """The parts that load, move and unload topics."""
        store, ledgers, resolver = self._store, self.ledgers, self.resolver
        clock, random, settings = self.clock, self.random, self.settings
        placement = Placement(store, resolver, self.directory, clock)
        self.registry = TopicRegistry(self._load, settings.limits)
        self.cut_off = CutOffWatch(
            store, self.directory.all, probe, clock, random, self.registry.abandon_all
        )
        self.ownership = Ownership(
            self._me, self._brokers, self.directory, placement, probe, clock, settings.limits
        )
        self._memory = MemoryTopics(
            self._me,
            MemoryOwnership(self._me, self.directory, placement, probe, clock, settings.limits),
            self.registry,
            resolver,
            clock,
            random,
            settings.limits,
            self.counters,
            self._make_topic,
        )
        self._deletion = TopicDeletion(store, self.catalog, ledgers, self._me)
        self.lifecycle = TopicLifecycle(self.catalog, self.registry, self._deletion, self._topic)
        self.schedule_scanner = ScheduleScanner(
            store,
            self.registry,
            self.ownership,
            self.directory,
            settings.broker_id,
            lambda: self.serving,
            self.existing_topic,
            clock,
            settings.limits,
        )
        self.maintenance = Maintenance(
            store,
            self._gate,
            self.registry,
            self._memory,
            resolver,
            clock,
            settings.limits,
            self.unload,
            self.peers,
        )
        self.claims = Claims(self._me, self._topics, self.registry, self.schedule_scanner.released)
        self.topic_scanner = TopicScanner(
            store,
            resolver,
            self.registry,
            self.ownership,
            self.directory,
            settings.broker_id,
            self.existing_topic,
            self._deletion.finish,
            clock,
            settings.limits,
            self.claims,
        )
        self.balancer = Balancer(
            self._membership,
            self.directory,
            placement,
            self.registry,
            self._topics,
            ledgers,
            resolver,
            self.unload,
            connect,
            clock,
            settings,
            self.claims,
        )

    @cached_property
    def site(self) -> Site:
        """What the replicated topics share."""
        return Site(
            self.peers,
            self.settings.limits,
            self.clock,
            self.random,
            self._common_level,
            self.catalog.existing,
            DeletionMarks(self._store).get,
            self._dialer,
        )

    # --- life

    @property
    def serving(self) -> bool:
        """Registered with a live session and not stopping."""
        return self._membership.registration is not None and not self._stopping

    @property
    def ready(self) -> bool:
        """Serving, and connected to the metadata store."""
        return self.serving and self._store.state is SessionState.CONNECTED

    @property
    def address(self) -> Address:
        """What clients are told."""
        return self._address

    @property
    def incarnation(self) -> str:
        """Tells this life of the broker from its others."""
        return self._me().incarnation

    async def start(self, sharing: Sharing | None = None) -> None:
        """Join the cluster."""
        self._cancels.append(self._store.on_session(self._session_changed))
        held_level = HeldLevel(self._store, self.directory, self.clock)
        await held_level.restore(self._level)
        await self.directory.start()
        await self.peers.refresh()
        self._cancels.append(self.directory.on_change(self._brokers_changed))
        self._cancels.append(self.resolver.on_change(self.maintenance.policies_changed))
        replication_scanner = ReplicationScanner(
            self._store,
            self.resolver,
            self.site,
            self.catalog.partitions_by_topic,
            self._is_to_load,
            lambda name: self._open(TopicName.parse(name), must_exist=True),
        )
        for source in (self.directory, self.resolver, self.peers):
            self._cancels.append(source.on_change(replication_scanner.look_soon))
        await self._membership.join()
        self.maintenance.start()
        self.balancer.start()
        loop = asyncio.get_running_loop()
        self._tasks += [
            loop.create_task(held_level.run(), name="held level"),
            loop.create_task(self.peers.run(), name="peers"),
            loop.create_task(
                report_lag(
                    LagReports(self._store), self.settings.broker_id, self.registry, self.clock
                ),
                name="lag report",
            ),
            loop.create_task(self.cut_off.run(), name="cut-off watch"),
            loop.create_task(replication_scanner.run(), name="rounds over replicated topics"),
            loop.create_task(self.topic_scanner.run(), name="rounds over unused topics"),
            loop.create_task(self.schedule_scanner.run(), name="rounds over schedules"),
        ]
        if sharing is not None:
            self._tasks.append(loop.create_task(sharing.run(self._is_first), name="sharing"))
        if self.access.on:
            self._tasks.append(loop.create_task(self._admissions.run(), name="access"))
            self._tasks.append(
                loop.create_task(
                    self._admissions.reauthenticate(self.settings.access.limits.cache_s),
                    name="reauthentication",
                )
            )

    def spawn(self, work: Coroutine[object, object, None], name: str) -> None:
        """Run a task until the broker stops."""
        self._tasks.append(asyncio.get_running_loop().create_task(work, name=name))

    async def stop(self) -> None:
        """Leave in good order: hand over or close every topic, then take the registration back."""
        if self.serving:
            await run_while_reachable(self._store, self.balancer.leave())
        self._stopping = True
        self.topic_watches.stop()
        for task in self._running_tasks():
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError, MagnetarError):
                await task
        if not await run_while_reachable(self._store, self._close_topics()):
            _log.warning(
                "the metadata store does not answer; leaving %d topics without"
                " closing them, for other brokers to take over when this broker's"
                " session ends",
                len(self.registry),
            )
            self.registry.abandon_all()
            self._deletion.abandon()
        for cancel in (*self._cancels, *self._watches.values()):
            cancel()
        self._watches.clear()
        withdrawing = self._brokers.unregister(self.settings.broker_id)
        await unregister_on_stop(self._store, withdrawing)
        await self.directory.stop()

    async def _close_topics(self) -> None:
        # Who dies with a topic leaves work behind, as the rounds of the other brokers see it.
        owned = [
            (topic.name, topic.log.managed.owner)
            for topic in self.registry.all()
            if topic.memory is None and not topic.is_forwarding
        ]
        for error in await self.registry.unload_all():
            _log.warning("a topic did not close cleanly: %s", error)
        await self._deletion.stop()
        await asyncio.gather(*(self.claims.release(name, owner) for name, owner in owned))

    def crash(self) -> None:
        """Stop at once, as a killed process would: for tests and the simulator."""
        self._stopping = True
        self.topic_watches.stop()
        for task in self._running_tasks():
            task.cancel()
        for cancel in (*self._cancels, *self._watches.values()):
            cancel()
        self.registry.abandon_all()
        self._deletion.abandon()

    def _is_first(self) -> bool:
        return all(self.settings.broker_id <= other.broker_id for other in self.directory.all())

    def _running_tasks(self) -> list[asyncio.Task[None]]:
        joining = [] if self._membership.task is None else [self._membership.task]
        return [*self._tasks, *self.maintenance.tasks, *self.balancer.tasks, *joining]

    def _session_changed(self, state: SessionState) -> None:
        if state is SessionState.LOST:
            # Whatever this incarnation owned is free for others from now on.
            self._membership.session_changed(state)
            self.registry.abandon_all()
        elif state is SessionState.CONNECTED:
            if not self._stopping:
                self._membership.session_changed(state)
            self.maintenance.wake_all()

    def _brokers_changed(self) -> None:
        self._level.update(self.directory.all())
        if self._membership.registration is not None:
            self._memory.brokers_changed()
        self._membership.look(self.directory.get(self.settings.broker_id))
        self.schedule_scanner.look_soon()
        for name, owner in list(self._held_back.items()):
            alive = self.directory.get(owner.broker_id)
            if alive is None or alive.incarnation != owner.incarnation:
                self._let_go(name)

    def _replaced(self, error: MagnetarError) -> None:
        """Others own its topics now, or will."""
        _log.error("%s", error)
        self._stopping = True
        self.registry.abandon_all()
        self._on_replaced(error)

    async def unload(self, topic: Topic) -> None:
        """Close it in good order and give it up, so that any broker may load it."""
        await self.registry.unload(topic)
        if topic.memory is None:
            await self.claims.release(topic.name, topic.log.managed.owner)

    # --- what clients ask

    async def permit(self, principal: Principal, operation: str, resource: Resource) -> None:
        """Every request passes here, whatever protocol and call it came by: the one place that
        decides. `operation` is one of `broker.access.rules`. Raises Unauthorized."""
        await self.access.check(principal, operation, resource)

    async def while_authenticated(
        self, principal: Principal, relaying: Coroutine[object, object, None]
    ) -> None:
        """The owner judges a relayed stream, but only this broker has the client's credentials."""
        await self._admissions.during(principal, "cluster.get", Resource(), relaying)

    def _refuse_unless_serving(self) -> None:
        if not self.serving:
            raise NotServing("this broker is joining or leaving the cluster; try another")

    async def _admitted(
        self, principal: Principal, operation: str, topic: str, subscription: str = ""
    ) -> TopicName:
        """Raises InvalidTopicName, NotServing, and what `permit` raises."""
        name = TopicName.parse(topic)
        self._refuse_unless_serving()
        await self.permit(principal, operation, Resource.of(name, subscription))
        return name

    async def _may_consume(
        self, principal: Principal, request: OpenConsumer
    ) -> tuple[TopicName, OpenConsumer]:
        """Who names a dead-letter topic has the broker publish there, under their roles."""
        name = await self._admitted(principal, CONSUME, request.topic, request.subscription)
        check_consumer_name(request.consumer_name)
        if request.dead_letter_topic:
            await self._admitted(
                principal, PRODUCE, dead_letter_name(request.dead_letter_topic).full
            )
            request = replace(request, roles=() if principal.is_broker else principal.roles)
        return name, request

    async def _permit_dead_letters(self, roles: tuple[str, ...], target: str) -> None:
        stored = Principal("a subscription's dead letters", roles[0], groups=roles[1:])
        await self.permit(stored, PRODUCE, Resource.named(topic=target))

    async def lookup(
        self,
        principal: Principal,
        topic: str,
        unreachable_address: str = "",
        *,
        create: bool = True,
        must_exist: bool = False,
        load: bool = True,
    ) -> LookupResult:
        """Where `topic` is served; see Ownership. Raises InvalidTopicName, TopicNotFound; made if
        missing, unless `create` is False. `must_exist`: see TopicCatalog.obtain. Without `load`, it
        is loaded only to take it from a live owner."""
        name = await self._admitted(principal, LOOKUP, topic)
        if not name.persistent:
            return await self._memory.lookup(name, unreachable_address, create=create)
        if self.registry.get(name.full) is not None:
            return found_here(self._address, name.full, unreachable_address)
        await self.registry.until_handed_over(name.full)
        record = await (self._obtain(name, must_exist) if create else self.catalog.existing(name))
        if isinstance(record, PartitionedTopicRecord):
            return LookupResult(str(self._address), name.full, partitions=record.partitions)
        decision = await self.ownership.for_lookup(name.full, record.owner, unreachable_address)
        if decision.verdict is Verdict.HERE:
            if load or decision.former is not None:
                await self.registry.obtain(name.full, decision)
            return found_here(self._address, name.full, unreachable_address)
        assert decision.broker is not None
        relay = decision.verdict is Verdict.RELAY
        return LookupResult(str(decision.broker.address), name.full, relay)

    async def standby(self, topic: str) -> str:
        """Why this cluster refuses the producers of a topic that was looked up; else empty."""
        if (loaded := self.registry.get(topic)) is not None:
            return loaded.standby
        if not self.peers.names:
            return ""
        return (await self.resolver.resolve(TopicName.parse(topic))).standby(self.peers.own_name)

    async def owner_address(self, principal: Principal, topic: str) -> Address | None:
        """The registered broker that owns the topic, for a relay; None: it is to be served here."""
        name = await self._admitted(principal, LOOKUP, topic)
        if not name.persistent:
            return await self._memory.owner_address(name)
        if self.registry.get(name.full) is not None:
            return None
        record = await self._record(name)
        decision = await self.ownership.for_opening(record.owner)
        return None if decision.broker is None else decision.broker.address

    async def open_producer(
        self,
        principal: Principal,
        topic: str,
        producer_name: str,
        producer_epoch: int,
        reply: OnReceipts,
        ended: OnEnded,
        access: Access = SHARED_ACCESS,
    ) -> ProducerSession:
        """See Publishing.open_producer. Raises NotOwner when another broker serves the topic, as
        do all requests that follow."""
        name = await self._admitted(principal, PRODUCE, topic)
        opened = await self._open(name)
        # Without access control only the name tells a broker's producer from an application's.
        forwards = is_forwarding(producer_name) and (principal.is_broker or not self.access.on)
        if opened.standby and not forwards:  # dead letters stay at their site
            raise NotOwner(f"{name.full}: {opened.standby}")
        session = await opened.publishing.open_producer(
            producer_name, producer_epoch, reply, ended, access
        )
        self._admissions.add(principal, PRODUCE, Resource.of(name), session)
        return session

    async def open_consumer(
        self,
        principal: Principal,
        request: OpenConsumer,
        deliver: OnDeliveries,
        ended: OnEnded,
        backlog_bytes: Callable[[], int] = lambda: 0,
        on_event: OnEvent = lambda _event: None,
    ) -> ConsumerSession:
        """See Topic.open_consumer."""
        name, request = await self._may_consume(principal, request)
        opened = await self._open(name, must_exist=request.must_exist)
        request = await self.topic_subscriptions.admit(
            opened, replace(request, host=principal.host, peer=principal.peer)
        )
        session = await opened.open_consumer(request, deliver, ended, backlog_bytes, on_event)
        self._admissions.add(principal, CONSUME, Resource.of(name, request.subscription), session)
        return session

    async def receive(
        self, principal: Principal, opening: OpenConsumer, asked: PullRequest
    ) -> PullResult:
        """Messages for a client that asks call by call; see PullSessions.receive."""
        name, opening = await self._may_consume(principal, opening)
        opened = await self._open(name)
        existing = opened.subscription_named(opening.subscription, opening.consumer_name)
        if asked.subscribe_only and existing is not None:
            return PullResult(None, [], False)
        opening = await self.topic_subscriptions.admit(opened, opening)
        return await self._admissions.during(
            principal,
            CONSUME,
            Resource.of(name, opening.subscription),
            opened.pulls.receive(replace(opening, host=principal.host), asked),
        )

    async def settle(self, principal: Principal, topic: str, told: Settlement) -> None:
        """What became of messages that `receive` returned; see PullSessions.settle."""
        name = await self._admitted(principal, CONSUME, topic, told.subscription)
        await (await self._open(name)).pulls.settle(told)

    async def redrive(
        self, principal: Principal, request: RedriveRequest, told: OnProgress
    ) -> None:
        """Move dead letters back; see Redrive.run. `told` has the last word before this returns or
        raises. Raises ConsumerBusy when too many run."""
        name = await self._admitted(principal, CONSUME, request.topic, request.subscription)
        if self._redrives >= REDRIVES_AT_ONCE:
            raise ConsumerBusy(
                f"limit of redrives reached ({REDRIVES_AT_ONCE} at a time per broker); try again"
                " later"
            )
        self._redrives += 1
        try:
            opened = await self._open(name)
            run = Redrive(
                opened,
                replace(request, topic=name.full),
                self.clock,
                told,
                lambda to: self.permit(principal, PRODUCE, Resource.of(to)),
            )
            try:
                with audited(principal, f"Redrive: {name.full}"):
                    await self._admissions.during(
                        principal, CONSUME, Resource.of(name, request.subscription), run.run()
                    )
            finally:
                told(run.progress)
        finally:
            self._redrives -= 1

    async def redrive_everywhere(
        self, principal: Principal, request: RedriveRequest
    ) -> RedriveProgress:
        """As `redrive`, without a filter, by the owners of all partitions."""
        await self._admitted(principal, CONSUME, request.topic, request.subscription)
        try:
            return await self.forwarding.forwarder.redrive(principal, request)
        except Unauthorized as error:
            raise NotPermitted(str(error)) from error

    async def watch_topics(
        self,
        principal: Principal,
        namespace: str,
        pattern: str,
        topics: Iterable[str],
        told: OnTopics,
        ended: OnEnded,
    ) -> Cancel:
        """Tell which topics there are, now and after each change, until cancelled; see
        TopicWatches.open."""
        tenant, local = namespace_of(namespace)
        topics = tuple(topics)
        self._refuse_unless_serving()
        everywhere = Resource(tenant, local)
        watched = [Resource.of(TopicName.parse(name)) for name in topics]
        for resource in [everywhere] if pattern or not watched else watched:
            await self.permit(principal, WATCH, resource)
        watcher = await self.topic_watches.open(namespace, pattern, topics, told, ended)
        watching = Ending(ended)
        for resource in [everywhere] if pattern else watched:
            self._admissions.add(principal, WATCH, resource, watching)

        def cancel() -> None:
            watching.closed = True
            self.topic_watches.close(watcher)

        return cancel

    async def replicate(self, principal: Principal, opening: OpenReplication, link: Link) -> None:
        """Store what another cluster sends of a topic; raises what ends the link."""
        name = await self._admitted(principal, REPLICATE, opening.topic)
        own_name = self.peers.own_name
        if opening.receiver != own_name:
            raise InvalidArgument(
                f"the cluster at this address is {own_name}, not {opening.receiver}; correct the"
                " address with `magnetar admin clusters update`"
            )
        if opening.sender not in self.peers.names:
            raise NotPermitted(
                f"{own_name} has no peer {opening.sender}; register it there with `magnetar admin"
                " clusters create`"
            )
        if not name.persistent:
            raise InvalidArgument(f"{name.full} is not persistent, so it is not replicated")
        opened = await self._open(name, must_exist=True)
        await self._admissions.during(
            principal, REPLICATE, Resource.of(name), opened.replication.receive(opening, link)
        )

    async def existing_topic(self, topic: str) -> Topic:
        """The open topic, for administration. Raises TopicNotFound, and NotOwner when another
        broker serves it."""
        return await self._open(await self._admitted(SYSTEM, LOOKUP, topic), create=False)

    async def _topic(self, topic: str) -> Topic:
        return await self._open(await self._admitted(SYSTEM, LOOKUP, topic))

    async def _open(
        self, name: TopicName, *, create: bool = True, must_exist: bool = False
    ) -> Topic:
        """The topic, loaded, if it is this broker's or can be."""
        found = self.registry.get(name.full)
        if found is not None and await self._memory.keep_or_drop(found):
            return found
        if not name.persistent:
            return await self._memory.topic(name, create=create and not must_exist)
        if name.full in self.balancer.arrivals.tasks:
            return await self.registry.obtain(name.full)  # loading checks the record anyway
        record = await self._record(name, create, must_exist)
        decision = await self.ownership.for_opening(record.owner)
        if decision.broker is not None:
            raise NotOwner(f"{name.full} is served by {decision.broker.address}; look it up again")
        return await self.registry.obtain(name.full, decision)

    async def _record(
        self, name: TopicName, create: bool = True, must_exist: bool = False
    ) -> TopicRecord:
        """The record of a topic that is a log itself, made now where the policy allows."""
        await self.registry.until_handed_over(name.full)
        record = await (self._obtain(name, must_exist) if create else self.catalog.existing(name))
        if isinstance(record, PartitionedTopicRecord):
            raise InvalidArgument(
                f"{name.full} is partitioned; open its partitions {name.with_partition(0).local}"
                f" to {name.with_partition(record.partitions - 1).local}"
            )
        return record

    async def _obtain(self, name: TopicName, must_exist: bool = False) -> AnyTopicRecord:
        """The record of what has the name; see TopicCatalog.obtain."""
        record = await self.catalog.obtain(name, must_exist=must_exist)
        while isinstance(record, TopicRecord) and record.deleting:
            if must_exist:
                raise TopicNotFound(f"{name.full} is being deleted")
            await self.registry.until_closed(name.full)
            decision = await self.ownership.for_opening(record.owner)
            if decision.broker is not None:
                return record  # whoever asks is sent to the broker that deletes it
            await self._deletion.finish(name.full)
            record = await self.catalog.obtain(name)
        return record

    # --- loading

    async def _load(self, name: str, decision: Decision) -> Topic:
        """Take the topic's record, recover its ledgers, rebuild its state."""
        me, parsed = self._me(), TopicName.parse(name)
        if not parsed.persistent:
            async with self.catalog.room_for(parsed, unrecorded=self._memory.count_beside):
                return await self._memory.load(parsed, log_policy)
        if self._membership.draining and await self.claims.release_before_load(name):
            raise NotOwner(f"this broker is draining and has released {name}; look it up again")
        policy_changes = self.maintenance.policy_changes
        policies = await self.resolver.resolve(parsed)
        topic: Topic | None = None

        async def may_take(owner: Owner | None) -> bool:
            """The record may name another than the one that was decided about."""
            return owner == decision.former or (
                (await self.ownership.for_opening(owner)).verdict is Verdict.HERE
            )

        def fenced(error: LedgerError) -> None:
            if topic is not None:
                topic.fail(error)

        self.claims.names.add(name)
        try:
            log = await ManagedLog.open(
                name,
                me.broker_id,
                me.incarnation,
                topics=self._topics,
                ledgers=self.ledgers,
                clock=self.clock,
                policy=log_policy(policies),
                on_fenced=fenced,
                may_take=may_take,
                warm=self.balancer.arrivals.take_warm_start(name),
            )
        except LedgerFenced as error:
            raise NotOwner(f"another broker took {name}: {error}; look it up again") from error
        except NotFound as error:
            raise NotOwner(f"{name} was deleted meanwhile; look it up again") from error
        if log.record.deleting:
            log.abandon("it is being deleted")
            raise NotOwner(f"{name} is being deleted; look it up again")
        topic = self._make_topic(name, TopicLog(log, self.cache, self.clock), policies)
        try:
            await topic.load()
            await self.topic_subscriptions.load(topic)
        except BaseException:
            topic.abandon()
            raise
        if self._membership.registration is not me or topic.closed:
            topic.abandon()
            raise NotOwner(f"this broker lost {name} while loading it; look it up again")
        self._watch(topic, log.owner)
        if (
            policy_changes != self.maintenance.policy_changes
        ):  # which reached only the loaded topics
            self.maintenance.follow_policies()
        if decision.former is not None and decision.hold_back:
            self._held_back[name] = decision.former
            topic.hold_back_exclusive(self._store.session_timeout_s)
        return topic

    def _make_topic(self, name: str, log: TopicLog, policies: TopicPolicies) -> Topic:
        context = TopicContext(
            limits=self.settings.limits,
            clock=self.clock,
            gate=self._gate,
            counters=self.counters,
            forwarding=self.forwarding,
            schedule_memory=self.schedules,
            site=self.site,
            level=self._common_level,
        )
        meters = self._meters.acquire(TopicName.parse(name))
        topic = Topic(name, log, policies, meters, context, self._closed)
        topic.standby = policies.standby(self.peers.own_name)
        return topic

    def _is_to_load(self, name: str) -> bool:
        """Whether the topic is not loaded here, and this broker must see that it has an owner."""
        chosen = preferred(name, self.directory.all())
        is_mine = chosen is not None and chosen.broker_id == self.settings.broker_id
        return (
            self.serving
            and self.registry.get(name) is None
            and (is_mine or name in self.claims.names)
        )

    def _common_level(self) -> int:
        brokers, me = self.directory.all(), self._membership.registration
        # The directory may not show this broker yet, and an empty one means the first level.
        return self._level.update(brokers if brokers or me is None else (me,))

    def _let_go(self, name: str) -> None:
        self._held_back.pop(name, None)
        topic = self.registry.get(name)
        if topic is not None:
            topic.let_go()

    def _closed(self, topic: Topic) -> None:
        self.registry.remove(topic)
        self._meters.release(topic.meters)
        if topic.memory is None and topic.schedule.count:
            self.schedule_scanner.left(topic.name)
        self._held_back.pop(topic.name, None)
        cancel = self._watches.pop(topic.name, None)
        if cancel is not None:
            cancel()

    def _watch(self, topic: Topic, mine: Owner) -> None:
        """Learn at once when another broker takes the topic: safe without, but impolite."""
        loop = asyncio.get_running_loop()
        reading: list[asyncio.Task[None]] = []

        async def read() -> None:
            with contextlib.suppress(MagnetarError):
                try:
                    owner = (await self._topics.peek(topic.name)).owner
                except NotFound:
                    owner = None
                if owner != mine and not topic.closing:
                    topic.abandon()

        def changed() -> None:
            if not topic.closing and (not reading or reading[0].done()):
                reading[:] = [loop.create_task(read())]
            elif reading:
                reading[0].add_done_callback(lambda _task: None if topic.closing else changed())

        self._watches[topic.name] = self._topics.watch(topic.name, changed)
