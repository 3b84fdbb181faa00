"""What this broker knows about queues and exchanges. It loads no topic."""

from collections.abc import AsyncIterable
from typing import Final, NamedTuple

from broker.access.context import require_principal
from broker.features.queues.exchanges.unroutable import Unrouted
from broker.features.queues.feature import Queues
from broker.features.queues.owned_queue import OwnedQueue
from broker.features.queues.requests import GENERATED_PREFIX, exchange_resource
from broker.features.queues.routing.deaths import is_cycle
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import MQTT_SESSIONS, REPLY_PREFIX, SUBSCRIPTION
from broker.service.administration.queues.topologies import Topologies
from broker.service.broker import Broker
from broker.service.doctor import queue_rules
from broker.service.doctor.findings import FindingCode, worst_first
from broker.service.doctor.queue_rules import QueueSymptoms
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from broker.topic.traffic import WINDOW_S
from magnetar.admin.exchange_values import UnroutableMessages
from magnetar.admin.inspection_values import Finding
from magnetar.runtime.clock import yield_to_loop
from metadata.store import MetadataStore
from metadata.unloaded_state import UnloadedState

TOPICS_PER_TURN: Final = 1_000
"""The number of topics to go through before yielding to the event loop."""
REDELIVERY_MS: Final = 30_000
"""The age up to which a redelivery is a symptom."""


class QueueFigures(NamedTuple):
    """The figures of a loaded queue, or of an unloaded topic that may be a queue."""

    topic: str
    loaded: bool = False
    ready: int = 0
    unacknowledged: int = 0
    consumers: int = 0
    incoming_per_second: float = 0.0
    outgoing_per_second: float = 0.0


class FiguresReport(NamedTuple):
    """One broker's loaded queues, and its share of the unloaded topics."""

    rows: list[QueueFigures]
    complete: bool
    """False while the broker is still reading the records of its share of the topics."""


class LocalQueues:
    """This broker's part of the lists of queues and unroutable messages, and of a diagnosis."""

    def __init__(self, broker: Broker, store: MetadataStore) -> None:
        self._broker = broker
        self._router = broker.exchanges.router
        self._topologies = Topologies(broker, store)

    async def figures(self, prefix: str) -> FiguresReport:
        """Return the figures below `prefix`. The caller must hide what its client may not see."""
        broker, rows = self._broker, []
        await broker.inventory.settle()
        is_listed = broker.inventory.complete
        starts = f"persistent://{prefix}", f"non-persistent://{prefix}"
        for number, listed in enumerate(broker.inventory.topics(), 1):
            is_wanted = listed.name.startswith(starts)
            if is_wanted and listed.unloaded and (ready := _ready_in(listed.unloaded)) is not None:
                rows.append(QueueFigures(listed.name, False, ready))
            if number % TOPICS_PER_TURN == 0:
                await yield_to_loop()
        for number, topic in enumerate([*broker.registry.all()], 1):
            if topic.name.startswith(starts) and (queue := _queue_in(topic)) is not None:
                rows.append(_figures_of(topic, queue))
            if number % TOPICS_PER_TURN == 0:
                await yield_to_loop()
        return FiguresReport(rows, is_listed)

    async def unroutable(self, namespace: str) -> list[UnroutableMessages]:
        """Return the counts in a namespace, or in all, of the exchanges that the caller may bind.

        A binding would show it the same routing keys.
        """
        principal, access = require_principal(), self._broker.access
        visible = [
            (key, entry)
            for key, entry in [*self._router.unroutable.by_exchange.items()]
            if namespace in ("", key[0])
            and await access.allows(principal, "exchanges.bind", exchange_resource(*key))
        ]
        topologies, _ = await self._topologies.read({key[0] for key, _ in visible})
        return [
            _unroutable(*key, entry, topology)
            for key, entry in visible
            if (topology := topologies.get(key[0])) is not None and key[1] in topology.exchanges
        ]

    async def findings(self, topics: AsyncIterable[Topic], limit: int) -> list[Finding]:
        """Return the worst findings of those topics that are queues."""
        found, missing = [], set[tuple[str, str | None]]()
        async for topic in topics:
            if (queue := _queue_in(topic)) is None or not _may_have_problem(queue):
                continue
            symptoms = self._symptoms(queue)
            for one in queue_rules.of_queue(symptoms):
                if one.code == FindingCode.DEAD_LETTERS_LOST and not symptoms.lost_dead_letters:
                    # One policy can give a missing exchange to all queues.
                    if (key := (queue.namespace, queue.rules.dead_letter_exchange)) in missing:
                        continue
                    missing.add(key)
                found.append(one)
        return worst_first(found)[:limit]

    def _symptoms(self, queue: OwnedQueue) -> QueueSymptoms:
        declared, letters = queue.queue, queue.dead_letters
        exchange = declared.rules.dead_letter_exchange
        topology = None if exchange is None else self._router.leased_topology(queue.namespace)
        lost_key = None if topology is None else _lost_key(queue, topology)
        returns, redelivered_ms = queue.last_redelivery
        return QueueSymptoms(
            namespace=queue.namespace,
            queue=declared,
            topic=queue.host.name,
            ready=queue.length.messages,
            unacknowledged=queue.subscription.view.messages_in_flight,
            consumers=len(queue.subscription.consumers),
            stalled_s=_stalled_s(queue),
            is_delaying=queue.is_delaying,
            is_full=queue.length.is_full(declared.rules),
            overflowed_messages=queue.length.overflowed_messages,
            dead_letter_problem=letters.problem or "",
            lacks_exchange=topology is not None and exchange not in topology.exchanges,
            lost_dead_letters=0 if lost_key is None else letters.lost_messages,
            lost_key=lost_key or "",
            returns=returns if queue.clock.wall_ms() - redelivered_ms < REDELIVERY_MS else 0,
        )


def is_delaying(topic: Topic, subscription: Subscription) -> bool:
    """Return whether this is the subscription of a queue that needs no consumer."""
    queue = _queue_in(topic)
    return queue is not None and queue.subscription is subscription and queue.is_delaying


def _queue_in(topic: Topic) -> OwnedQueue | None:
    feature = topic.features.get(Queues)
    return None if feature is None or topic.closing else feature.own


def _may_have_problem(queue: OwnedQueue) -> bool:
    """Rule out most queues, which are empty and have no rule that discards messages."""
    declared = queue.queue
    has_rule = declared.rules.limits_length or declared.rules.dead_letter_exchange is not None
    has_work = queue.subscription.backlog.messages or queue.dead_letters.problem
    return bool(has_rule or has_work) and not declared.holds_delayed


def _figures_of(topic: Topic, queue: OwnedQueue) -> QueueFigures:
    subscription = queue.subscription
    now_s = queue.clock.monotonic_s()
    return QueueFigures(
        topic=topic.name,
        loaded=True,
        ready=queue.length.messages,
        unacknowledged=subscription.view.messages_in_flight,
        consumers=queue.consumers,
        incoming_per_second=topic.publishing.traffic.rates(now_s, WINDOW_S)[0],
        outgoing_per_second=subscription.traffic.rates(now_s, WINDOW_S)[0],
    )


def _ready_in(state: UnloadedState) -> int | None:
    """Return the length of an unloaded queue, or None if the record does not tell it."""
    if not state.subscriptions:
        return None
    unlisted = state.backlog_messages
    for one in state.backlogs:
        if one.subscription == SUBSCRIPTION:
            return one.messages
        unlisted -= one.messages
    return None if unlisted else 0


def _stalled_s(queue: OwnedQueue) -> float:
    """Return the time since the last delivery, if all consumers are full of messages, or else 0."""
    holding = [one for one in queue.attached if one.session.unacknowledged]
    if not holding or any(one.permits > 0 for one in queue.subscription.consumers):
        return 0
    return (queue.clock.wall_ms() - max(one.last_delivery_ms for one in holding)) / 1000


def _lost_key(queue: OwnedQueue, topology: Topology) -> str | None:
    """Return the key of the last lost dead letter, if the next such one would be lost too."""
    letter, rules = queue.dead_letters.last_lost, queue.rules
    if letter is None or letter.exchange != rules.dead_letter_exchange:
        return None
    if rules.dead_letter_routing_key not in (None, letter.routing_key):
        return None
    targets = topology.route(letter.exchange, letter)
    return letter.routing_key if all(is_cycle(letter, one.name) for one in targets) else None


def _unroutable(
    namespace: str, exchange: str, entry: Unrouted, topology: Topology
) -> UnroutableMessages:
    keys = tuple(reversed(entry.samples))
    routes = {key: topology.route(exchange, entry.samples[key], is_due=True) for key in keys}
    unmatched = tuple(key for key in keys if routes[key] in ([], [MQTT_SESSIONS]))
    if exchange:
        is_expected = any(MQTT_SESSIONS in one for one in routes.values()) or (
            queue_rules.is_for_listeners(topology, exchange)
        )
    else:  # a client that waited for a reply has left
        is_expected = all(key.startswith((REPLY_PREFIX, GENERATED_PREFIX)) for key in unmatched)
    counts = entry.messages, entry.returned_messages, entry.last_time_ms
    return UnroutableMessages(
        namespace, exchange, *counts, keys, unmatched, is_expected and bool(unmatched)
    )
