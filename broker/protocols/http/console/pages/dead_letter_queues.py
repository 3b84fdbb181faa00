"""The queues to which the dead-letter exchanges of other queues lead."""

from collections.abc import Iterable
from typing import NamedTuple

from broker.features.queues.routing.names import queue_topic
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import MatchType, Queue
from broker.service.administration.queues.exchanges import route_in
from broker.service.monitoring.usage import TopicUsage
from serverlib.in_turns import in_turns


class DeadLetterQueue(NamedTuple):
    namespace: str
    name: str
    messages: int | None
    """None if its figures are missing."""
    sources: list[str]


def targets_of(topology: Topology, queue: Queue) -> list[str]:
    """Return the sorted queues that may get a queue's dead letters."""
    exchange, key = queue.rules.dead_letter_exchange, queue.rules.dead_letter_routing_key
    if exchange is None:
        return []
    if exchange or key is not None:
        return _reached(topology, exchange, key)
    # The default exchange reads the key with which the message came as the name of a queue.
    keys = {one.routing_key for one in topology.bindings_to(queue.name)}
    return sorted(filter(topology.active, keys - {queue.name}))


def _reached(topology: Topology, exchange: str, key: str | None) -> list[str]:
    """Return the queues that a message with any headers may reach. A `key` of None means any."""
    queues: set[str] = set()
    remaining, seen, is_keyed = [exchange], {exchange}, True
    while remaining:
        if (found := topology.exchanges.get(remaining.pop())) is None:
            continue
        is_keyed &= found.match_type in (MatchType.DIRECT, MatchType.TOPIC, MatchType.FANOUT)
        following = {found.alternate_in_effect} if found.alternate_in_effect is not None else set()
        for one in topology.bindings_from(found.name):
            (following if one.to_exchange else queues).add(one.destination)
        remaining += following - seen
        seen |= following
    if key is not None and is_keyed and exchange in topology.exchanges:
        return route_in(topology, exchange, key, {})
    return sorted(queues)


async def dead_letter_queues(
    namespace: str, topology: Topology, queues: Iterable[Queue], usage: dict[str, TopicUsage]
) -> list[DeadLetterQueue]:
    """Return the targets of `queues` that may have messages. `usage` has the visible topics."""
    sources: dict[str, list[str]] = {}
    known: dict[tuple[str | None, str | None], list[str]] = {}
    async for queue in in_turns([*queues]):
        route = queue.rules.dead_letter_exchange, queue.rules.dead_letter_routing_key
        if route[0] is None or queue.holds_delayed:
            continue
        if route not in known or route == ("", None):
            known[route] = targets_of(topology, queue)
        if queue_topic(namespace, queue).full in usage:
            for name in known[route]:
                sources.setdefault(name, []).append(queue.name)
    found = []
    for name, names in sources.items():
        if (target := topology.active(name)) and (
            row := usage.get(queue_topic(namespace, target).full)
        ):
            count = (
                row.queue.ready + row.queue.unacknowledged if row.queue else row.backlog_messages
            )
            if count or not row.known:
                found.append(DeadLetterQueue(namespace, name, count if row.known else None, names))
    return found
