"""Declares and deletes the exchanges, queues and bindings of one namespace.

    declare ─▶ CREATING ─ the owner has the queue ─▶ ACTIVE
    delete  ─▶ DELETING ─ no broker routes to it, and the owner has dropped it ─▶ removed

Each step is stored first, so the next coordinator finishes what this one began (Q4).
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from broker.cluster.links.link_pb2 import Conditions, Request, Response, Update
from broker.cluster.links.session import Later, LinkSession
from broker.features.queues.context import QueueContext, QueueHost
from broker.features.queues.leases import Leases
from broker.features.queues.records import QueueStore, decode_change
from broker.features.queues.routing.policies import MAX_POLICIES, Defaults, Policies, Policy
from broker.features.queues.routing.table import encode_table
from broker.features.queues.routing.values import (
    DELAYED_PREFIX,
    DELAYED_TYPE,
    Binding,
    Change,
    Exchange,
    MqttJoin,
    Queue,
    QueueState,
)
from magnetar.abridge import quoted
from magnetar.concurrency.shielded import shield
from magnetar.concurrency.together import all_done
from magnetar.errors import InvalidArgument, MagnetarError, ResourceInUse, TopicNotFound
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from serverlib.runtime.cycles import free_when_unused

TICK_S: Final = 1.0
CHECK_INTERVAL_S: Final = 60.0
"""How often the queues with timers are loaded, apart from when a broker joins or leaves."""
CHECK_TIMEOUT_S: Final = 10.0
CHECKED_AT_ONCE: Final = 16
SELECTED_PER_TURN: Final = 20
POLICY_WAIT_S: Final = 2.0
"""How long a change of a policy waits for idle queues to apply it. The others follow afterwards."""

_log = logging.getLogger(__name__)


class TopologyCoordinator:
    """Makes all changes to a namespace's topology, at the owner of its internal topic."""

    def __init__(self, host: QueueHost, store: QueueStore, context: QueueContext) -> None:
        name = TopicName.parse(host.name)
        self._namespace = f"{name.tenant}/{name.namespace}"
        self._host = host
        self._context = context
        self._owners = context.owners
        self.topology = store.open_topology()
        self.leases = Leases(store, host.write_state, context.clock)
        self._finishing: dict[str, asyncio.Task[MagnetarError | None]] = {}
        self._generation = 0
        self._has_timers = False
        self._applying: asyncio.Task[None] | None = None
        for queue in [*self.topology.queues.values()]:
            if queue.state is not QueueState.ACTIVE:
                self._start_finishing(queue)
        self.follow_policies()
        self._tasks = [
            asyncio.create_task(self._forget_leases(), name="topology leases"),
            asyncio.create_task(self._check_queues(), name="topology checks"),
        ]

    @property
    def in_use(self) -> bool:
        """Whether leases, unfinished changes or queues with timers keep the topic loaded."""
        return bool(self.leases or self._finishing or self._has_timers or self._applying)

    def close(self, error: MagnetarError) -> None:
        """Cancel the background work, and end the links of all brokers with `error`."""
        for task in (*self._tasks, *self._finishing.values()):
            task.cancel()
        if self._applying is not None:
            self._applying.cancel()
        self.leases.end_sessions(error)
        free_when_unused(self)

    async def update(self, update: Update) -> Response:
        """Apply a declaration or deletion, and return once no broker routes without it.

        An error is delayed in the same way, because it may be caused by a change that is pending.
        """
        change, messages = decode_change(update.change), 0
        try:
            match change.item:
                case Policy() | Defaults() as item:
                    await self._change_policies(item, is_removal=change.is_removal)
                case Binding() as binding:
                    (self._unbind if change.is_removal else self._bind)(binding)
                case Exchange(name) if change.is_removal:
                    self._delete_exchange(name, if_unused=update.conditions.if_unused)
                case Exchange() as exchange:
                    await self._declare_exchange(exchange)
                case Queue() as queue if change.is_removal:
                    messages = await self._delete_queue(queue, update.conditions)
                case Queue() as queue:
                    await self._declare_queue(queue)
        except MagnetarError:
            await self.leases.settled()
            raise
        await self.leases.settled()
        return Response(messages=messages)

    def _check_room(self) -> None:
        if len(self.topology) >= (limit := self._context.limits.max_items):
            raise InvalidArgument(
                f"limit of exchanges, queues and bindings reached ({limit:,} per namespace; setting"
                " exchanges.max_items); delete some"
            )

    # --- policies

    def follow_policies(self) -> None:
        """Copy the namespace's policy `mqtt_joins_amq_topic` into the topology."""
        is_wanted = self._host.policies.mqtt_joins_amq_topic
        if is_wanted != self.topology.joins_mqtt:
            self.leases.change(Change(MqttJoin(), is_removal=not is_wanted))

    async def _change_policies(self, item: Policy | Defaults, *, is_removal: bool) -> None:
        before = self.topology.policies
        if isinstance(item, Defaults):
            if item == before.defaults:
                return
        elif (found := before.by_key.get((item.is_operator, item.name))) == (
            None if is_removal else item
        ):
            return
        elif found is None and len(before.by_key) >= MAX_POLICIES:
            raise InvalidArgument(
                f"limit of policies reached ({MAX_POLICIES:,} per namespace); delete some"
            )
        self.leases.change(Change(item, is_removal))
        if (unfinished := self._applying) is not None:
            unfinished.cancel()
        applying = self._apply_policies(None if unfinished else before)
        self._applying = asyncio.create_task(applying, name="queue policies")
        await asyncio.wait([self._applying], timeout=POLICY_WAIT_S)

    async def _apply_policies(self, before: Policies | None) -> None:
        """Load the queues with new rules, so that they drop and expire messages without clients.

        Nothing is lost if this is interrupted, because owners read the rules from their broker's
        copy of the topology (Q7), and `_check_queues` loads the queues with timers.
        """

        def has_new_rules(one: Queue) -> bool:
            is_new = before is None or one.rules != one.under(before).rules
            return is_new and one.rules != one.declared

        with suppress(MagnetarError):  # the topic is closing
            await self.leases.settled()
            queues = await self._select(has_new_rules)
            self._has_timers |= any(one.has_timers for one in queues)
            await self._check_all(queues)
        self._applying = None

    # --- exchanges and bindings

    async def _declare_exchange(self, wanted: Exchange) -> None:
        if wanted.type == DELAYED_TYPE:
            await self._settled_queue(DELAYED_PREFIX + wanted.name)
        if (found := self.topology.exchanges.get(wanted.name)) is not None:
            found.check_same(wanted)
            return
        self._check_room()
        if wanted.type != DELAYED_TYPE:
            self.leases.change(Change(wanted))
            return
        arguments = encode_table({"x-dead-letter-exchange": wanted.name})
        finishing = self._create(Queue(DELAYED_PREFIX + wanted.name, arguments=arguments))
        self.leases.change(Change(wanted))
        if error := await shield(finishing):
            raise error

    def _delete_exchange(self, name: str, *, if_unused: bool = False) -> None:
        topology = self.topology
        if (found := topology.exchanges.get(name)) is None:
            return
        if if_unused and topology.bindings_from(name):
            raise ResourceInUse(f"exchange {quoted(name)} is in use; remove its bindings first")
        incoming = [*topology.bindings_to(name, is_exchange=True)]
        self.leases.change(Change(found, is_removal=True))
        delayed = topology.queues.get(DELAYED_PREFIX + name)
        if delayed is not None and delayed.state is QueueState.ACTIVE:
            self._remove(delayed)
        self._delete_unused_sources(incoming)

    def _delete_unused_sources(self, removed: Iterable[Binding]) -> None:
        for name in dict.fromkeys(one.source for one in removed):
            source = self.topology.exchanges.get(name)
            if source is not None and source.auto_delete and not self.topology.bindings_from(name):
                self._delete_exchange(name)

    def _bind(self, binding: Binding) -> None:
        topology = self.topology
        topology.exchange(binding.source)
        topology.check_key(binding)
        if binding.to_exchange:
            topology.exchange(binding.destination)
        else:
            topology.queue(binding.destination)
        if binding not in topology.bindings_from(binding.source):
            self._check_room()
            self.leases.change(Change(binding))

    def _unbind(self, binding: Binding) -> None:
        if binding in self.topology.bindings_from(binding.source):
            self.leases.change(Change(binding, is_removal=True))
            self._delete_unused_sources([binding])

    # --- queues

    async def _settled_queue(self, name: str) -> Queue | None:
        while (task := self._finishing.get(name)) is not None:
            await asyncio.wait([task])
        return self.topology.queues.get(name)

    async def _declare_queue(self, wanted: Queue) -> None:
        if (found := await self._settled_queue(wanted.name)) is not None:
            found.check_same(wanted)
            return
        self._check_room()
        defaults = self.topology.policies.defaults
        if error := await shield(self._create(wanted.with_default_type(defaults))):
            raise error

    def _create(self, wanted: Queue) -> asyncio.Task[MagnetarError | None]:
        self._generation = max(self._generation + 1, self._context.clock.wall_ms() * 1000)
        queue = replace(wanted, generation=self._generation, state=QueueState.CREATING)
        self._has_timers |= queue.under(self.topology.policies).has_timers
        self.leases.change(Change(queue))
        return self._start_finishing(queue)

    async def _delete_queue(self, wanted: Queue, conditions: Conditions) -> int:
        """Delete a queue, and return the number of its messages.

        A `generation` of 0 in `wanted` matches any generation.
        """
        found = await self._settled_queue(wanted.name)
        if found is None or wanted.generation not in (0, found.generation):
            return 0
        if conditions.if_held and found.holder != wanted.holder:
            return 0
        found.check_holder(wanted.holder)
        messages = 0
        with suppress(TopicNotFound):
            messages = (await self._owners.count_at_owner(self._namespace, found, conditions))[0]
            if conditions.if_missing:
                return 0
        if self.topology.queues.get(found.name) == found:
            self._remove(found)
        await self._settled_queue(found.name)
        return messages

    def _remove(self, queue: Queue) -> asyncio.Task[MagnetarError | None]:
        bindings = [*self.topology.bindings_to(queue.name)]
        self.leases.change(Change(deleting := replace(queue, state=QueueState.DELETING)))
        finishing = self._start_finishing(deleting)
        self._delete_unused_sources(bindings)
        return finishing

    def _start_finishing(self, queue: Queue) -> asyncio.Task[MagnetarError | None]:
        task = asyncio.create_task(self._finish(queue), name="queue declaration")
        self._finishing[queue.name] = task
        return task

    async def _finish(self, queue: Queue) -> MagnetarError | None:
        """Create or destroy a queue at its owner. Return the error if a creation is refused."""
        try:
            await self.leases.settled()
            if queue.state is QueueState.CREATING:
                await self._owners.create_at_owner(self._namespace, queue)
            else:
                await self._owners.destroy_at_owner(self._namespace, queue)
        except MagnetarError as error:
            refusal: MagnetarError | None = error
        else:
            refusal = None
        finally:
            del self._finishing[queue.name]
        exists = queue.state is QueueState.CREATING and refusal is None
        queue = replace(queue, state=QueueState.ACTIVE)
        self.leases.change(Change(queue, is_removal=not exists))
        if queue.holds_delayed:
            self._pair_with_exchange(queue.name)
        return refusal

    def _pair_with_exchange(self, name: str) -> None:
        """Remove a delayed exchange or its queue, if the other does not exist."""
        queue, exchange_name = self.topology.queues.get(name), name.removeprefix(DELAYED_PREFIX)
        exchange = self.topology.exchanges.get(exchange_name)
        is_delayed = exchange is not None and exchange.type == DELAYED_TYPE
        if queue is None and is_delayed:
            self._delete_exchange(exchange_name)
        elif queue is not None and queue.state is QueueState.ACTIVE and not is_delayed:
            self._remove(queue)

    # --- background work

    async def _forget_leases(self) -> None:
        while True:
            await self._context.clock.sleep(TICK_S)
            self.leases.forget_ended()

    async def _check_queues(self) -> None:
        """Load the queues that have timers, and remove those that have ended with their broker."""
        clock, known, next_s = self._context.clock, frozenset[str](), 0.0
        while True:
            if (alive := self._context.incarnations()) != known or clock.monotonic_s() >= next_s:
                known, next_s = alive, clock.monotonic_s() + CHECK_INTERVAL_S
                before = self._generation, self.topology.policies
                queues = await self._select(partial(_needs_check, alive))
                if queues or before == (self._generation, self.topology.policies):
                    self._has_timers = bool(queues)
                await self._check_all(queues)
                if self.topology.joins_mqtt:
                    await self._load_mqtt_topic()
            await clock.sleep(TICK_S)

    async def _load_mqtt_topic(self) -> None:
        """Load the topic of the namespace's MQTT sessions.

        Its last owner may have left messages for the queues, and it is possible that no device
        reconnects to load it (T11).
        """
        try:
            async with asyncio.timeout(CHECK_TIMEOUT_S):
                await self._owners.load_mqtt_topic(self._namespace)
        except (MagnetarError, TimeoutError) as error:
            _log.info("%s: cannot load the topic of MQTT: %r", self._namespace, error)

    async def _select(self, is_wanted: Callable[[Queue], bool]) -> list[Queue]:
        """Filter the queues in several turns, because matching policies with them takes time."""
        found = []
        for number, queue in enumerate([*self.topology.queues.values()], 1):
            if is_wanted(queue):
                found.append(queue)
            if not number % SELECTED_PER_TURN:
                await yield_to_loop()
        return found

    async def _check_all(self, queues: list[Queue]) -> None:
        remaining = iter(queues)
        await all_done(self._check(remaining) for _ in queues[:CHECKED_AT_ONCE])

    async def _check(self, queues: Iterable[Queue]) -> None:
        for queue in queues:
            try:
                async with asyncio.timeout(CHECK_TIMEOUT_S):
                    await self._delete_queue(queue, Conditions(if_missing=True))
            except (MagnetarError, TimeoutError) as error:
                _log.info("%s: cannot check queue %r: %r", self._namespace, queue.name, error)
            if queue.holds_delayed:
                self._pair_with_exchange(queue.name)


def _needs_check(alive: frozenset[str], queue: Queue) -> bool:
    return queue.incarnation not in alive if queue.incarnation else queue.has_timers


class TopologySession:
    """Serves one broker's link to a coordinator."""

    def __init__(self, coordinator: TopologyCoordinator, session: LinkSession) -> None:
        self._coordinator = coordinator
        self._leases = coordinator.leases
        self._lease = self._leases.add(session)
        session.on_release = partial(self._leases.release, self._lease)

    async def handle(self, request: Request) -> Later | None:
        """Grant or renew the lease, note an applied version, or start an update."""
        match request.WhichOneof("kind"):
            case "open":
                self._leases.grant(self._lease, request.id, self._coordinator.topology.snapshot())
            case "renew":
                self._leases.grant(self._lease, request.id)
            case "applied":
                self._leases.applied(self._lease, request.applied)
            case "update":
                return self._coordinator.update(request.update)
        return None

    def close(self) -> None:
        """Keep the lease until it ends, because the other broker may still use it."""
