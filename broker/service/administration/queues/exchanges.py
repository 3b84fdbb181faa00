"""Exchanges and queues in the types of the admin API, on behalf of the current principal.

Unlike AMQP, it refuses unknown arguments and the removal of what does not exist, which are typos.
"""

import json
import math
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import astuple
from hashlib import sha256
from heapq import nsmallest
from typing import Any, Final

from broker.access.context import require_principal
from broker.access.rules import Resource
from broker.features.queues.requests import (
    ExchangeRequests,
    exchange_resource,
    publish_resource,
    queue_resource,
)
from broker.features.queues.routing.message import MAX_TTL_MS, Message, properties_of
from broker.features.queues.routing.names import named_topic, queue_topic
from broker.features.queues.routing.policies import Defaults, Policies, Policy
from broker.features.queues.routing.table import Table, decode_table, encode_table, short_string
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import MQTT_SESSIONS, Binding, Exchange, Queue
from broker.service.administration.operation import changes, reads
from broker.service.administration.topics.catalog import AdministeredCatalog
from broker.service.administration.topics.listing import split_namespace
from magnetar.abridge import quoted
from magnetar.admin.exchange_values import (
    EXCHANGE_ARGUMENTS,
    QUEUE_ARGUMENTS,
    BindingInfo,
    ExchangeInfo,
    QueueDefaults,
    QueueInfo,
    QueuePolicy,
)
from magnetar.argument_range import check_range
from magnetar.errors import InvalidArgument, ResourceExists, ResourceNotFound, TopicNotFound
from magnetar.runtime.clock import yield_to_loop

PAGE_ITEMS: Final = 500
MATCHES_PER_TURN: Final = 2_000
"""The number of names to compare with a pattern before yielding to the event loop."""


def routing_resource(
    namespace: str, exchange: str | None, queue: str | None, routing_key: str | None = None
) -> Resource:
    """Return what stands for a queue or an exchange in grants. A publish has a `routing_key`."""
    split_namespace(namespace)
    for name in (exchange, queue, routing_key):
        short_string(name or "")
    if queue is not None:
        return queue_resource(namespace, queue) if queue else Resource.named(namespace=namespace)
    if routing_key is not None and not exchange:
        return publish_resource(namespace, routing_key)
    return exchange_resource(namespace, exchange or "")


def _on_exchange(namespace: str, name: str) -> Resource:
    return routing_resource(namespace, name, None)


def _on_new_exchange(namespace: str, info: ExchangeInfo | Exchange) -> Resource:
    return _on_exchange(namespace, info.name)


def _on_source(namespace: str, info: BindingInfo) -> Resource:
    return _on_exchange(namespace, info.exchange)


def _on_binding(namespace: str, binding: Binding) -> Resource:
    return _on_exchange(namespace, binding.source)


def _on_message(namespace: str, exchange: str, key: str) -> Resource:
    return routing_resource(namespace, exchange, None, key)


def _on_queue(namespace: str, name: str) -> Resource:
    return routing_resource(namespace, None, name)


def _on_new_queue(namespace: str, info: QueueInfo | Queue) -> Resource:
    return _on_queue(namespace, info.name)


class Exchanges:
    """The lists return one page, and the `page` for the next call, which is empty at the end."""

    def __init__(self, requests: ExchangeRequests, catalog: AdministeredCatalog) -> None:
        self._requests = requests
        self._catalog = catalog

    async def _topology(self, namespace: str) -> Topology:
        return await self._requests.topology(require_principal(), namespace)

    async def _stored(self, namespace: str) -> Topology:
        """Return the topology to a request that is authorized for one exchange or queue."""
        return await self._requests.stored_topology(require_principal(), namespace)

    @reads("exchanges.list")
    async def exchanges(self, namespace: str, page: str = "") -> tuple[list[ExchangeInfo], str]:
        topology = await self._topology(namespace)
        found, following = _page(topology.exchanges.values(), lambda one: [one.name], page)
        return [*map(exchange_info, found)], following

    @reads("exchanges.list")
    async def queues(self, namespace: str, page: str = "") -> tuple[list[QueueInfo], str]:
        topology = await self._topology(namespace)
        active = filter(None, map(topology.active, topology.queues))
        found, following = _page(active, lambda one: [one.name], page)
        return [queue_info(namespace, one) for one in found], following

    @reads("exchanges.list")
    async def bindings(self, namespace: str, page: str = "") -> tuple[list[BindingInfo], str]:
        found, following = _page((await self._topology(namespace)).bindings(), _binding_key, page)
        return [*map(binding_info, found)], following

    @reads("exchanges.get")
    async def exchange(self, namespace: str, name: str) -> ExchangeInfo:
        return exchange_info((await self._stored(namespace)).exchange(name))

    @changes("exchanges.declare", on=_on_new_exchange)
    async def create_exchange(
        self, namespace: str, info: ExchangeInfo, *, dry_run: bool = False
    ) -> bool:
        """Create an exchange. Return False if an equal one existed."""
        arguments = _known(info.arguments, EXCHANGE_ARGUMENTS)
        wanted = Exchange(
            info.name, info.type, info.durable, info.auto_delete, info.internal, arguments
        )
        await self._requests.check_exchange(require_principal(), namespace, wanted)
        if found := (await self._stored(namespace)).exchanges.get(info.name):
            found.check_same(wanted)
        if not dry_run:
            await self._requests.declare_exchange(require_principal(), namespace, wanted)
        return found is None

    @changes("exchanges.declare", on=_on_new_exchange)
    async def declare_exchange(self, namespace: str, info: Exchange) -> None:
        """Create an exchange as an AMQP client does, whose unknown arguments are kept."""
        await self._requests.declare_exchange(require_principal(), namespace, info)

    @changes("exchanges.delete", on=_on_exchange)
    async def delete_exchange(self, namespace: str, name: str, *, if_unused: bool) -> None:
        await self.exchange(namespace, name)
        principal = require_principal()
        await self._requests.delete_exchange(principal, namespace, name, if_unused=if_unused)

    @changes("exchanges.bind", on=_on_source)
    async def bind(self, namespace: str, info: BindingInfo, *, dry_run: bool = False) -> None:
        await self._stored(namespace)
        call = self._requests.check_binding if dry_run else self._requests.bind
        await call(require_principal(), namespace, _binding(info))
        if dry_run:
            (await self._stored(namespace)).check_key(_binding(info))

    @changes("exchanges.bind", on=_on_source)
    async def unbind(self, namespace: str, info: BindingInfo, *, dry_run: bool = False) -> None:
        principal, binding = require_principal(), _binding(info)
        await self._requests.check_binding(principal, namespace, binding, remove=True)
        binding = _existing(await self._stored(namespace), binding)
        if not dry_run:
            await self._requests.bind(principal, namespace, binding, remove=True)

    @changes("exchanges.bind", on=_on_binding)
    async def change_binding(self, namespace: str, binding: Binding, *, remove: bool) -> None:
        """Add or remove exactly this binding, as an AMQP client does."""
        await self._requests.bind(require_principal(), namespace, binding, remove=remove)

    @reads("exchanges.list")
    async def route(self, namespace: str, exchange: str, key: str, headers: Table) -> list[str]:
        """Return the queues that a message would reach, after its delay if it has one."""
        return route_in(await self._topology(namespace), exchange, key, headers)

    @changes("topics.produce", on=_on_message, is_audited=False)
    async def publish(
        self,
        namespace: str,
        exchange: str,
        key: str,
        payload: bytes,
        headers: Table,
        priority: int,
        ttl_ms: int,
    ) -> list[str]:
        """Return the queues that have stored the message."""
        check_range("priority", priority, 0, 255)
        check_range("the time to live", ttl_ms, 0, MAX_TTL_MS)
        message = Message(exchange, key, properties_of(headers, priority, ttl_ms), payload)
        queues = await self._requests.publish(require_principal(), namespace, message)
        return sorted(one.name for one in queues)

    @changes("queues.declare", on=_on_new_queue)
    async def create_queue(self, namespace: str, info: QueueInfo, *, dry_run: bool = False) -> bool:
        """Create a queue. Return False if an equal one existed."""
        arguments = _known(info.arguments, QUEUE_ARGUMENTS)
        wanted = Queue(info.name, info.durable, info.auto_delete, arguments)
        timeout = info.arguments.get("x-consumer-timeout")
        if timeout != wanted.declared.consumer_timeout:
            raise InvalidArgument(
                f"invalid argument x-consumer-timeout: {quoted(timeout)}; give milliseconds"
            )
        found = (await self._stored(namespace)).active(info.name)
        await self._requests.check_queue(require_principal(), namespace, wanted)
        if found is not None:
            found.check_same(wanted)
        elif not wanted.is_temporary and await self._is_partitioned(namespace, info.name):
            raise ResourceExists(
                f"{quoted(info.name)} is a partitioned topic, which cannot be a queue; use another"
                " name"
            )
        if not dry_run:
            await self._requests.declare_queue(require_principal(), namespace, wanted)
        return found is None

    @changes("queues.declare", on=_on_new_queue)
    async def declare_queue(self, namespace: str, info: Queue) -> None:
        """Create a queue as an AMQP client does, whose unknown arguments are kept."""
        await self._requests.declare_queue(require_principal(), namespace, info)

    async def _is_partitioned(self, namespace: str, queue: str) -> bool:
        try:
            return await self._catalog.partitions_of(named_topic(namespace, queue)) > 0
        except TopicNotFound:
            return False

    @changes("queues.purge", on=_on_queue)
    async def purge(self, namespace: str, name: str) -> int:
        (await self._stored(namespace)).queue(name)
        return await self._requests.purge(require_principal(), namespace, name)

    @changes("queues.delete", on=_on_queue)
    async def delete_queue(
        self, namespace: str, name: str, *, if_unused: bool, if_empty: bool
    ) -> int:
        (await self._stored(namespace)).queue(name)
        return await self._requests.delete_queue(
            require_principal(), namespace, name, if_unused=if_unused, if_empty=if_empty
        )

    @reads("exchanges.list")
    async def policies(self, namespace: str, *, with_matches: bool = False) -> list[QueuePolicy]:
        """Return the policies and then the operator policies, each sorted by name."""
        return await policies_in(await self._topology(namespace), with_matches=with_matches)

    @changes("policies.set")
    async def set_policy(
        self, namespace: str, policy: QueuePolicy, *, dry_run: bool = False
    ) -> None:
        """Create or replace a policy. Raises InvalidArgument."""
        rules = policy.pattern, policy.apply_to, policy.priority, encode_table(policy.definition)
        call = self._requests.check_policy if dry_run else self._requests.set_policy
        await call(require_principal(), namespace, Policy(policy.name, policy.is_operator, *rules))

    @changes("policies.set")
    async def delete_policy(self, namespace: str, name: str, *, is_operator: bool = False) -> None:
        """Delete a policy. Raises ResourceNotFound."""
        principal, policy = require_principal(), Policy(name, is_operator)
        await self._requests.check_policy(principal, namespace, policy, remove=True)
        if (is_operator, name) not in (await self._stored(namespace)).policies.by_key:
            kind = "operator policy" if is_operator else "policy"
            raise ResourceNotFound(f"no {kind} {quoted(name)}; list the policies")
        await self._requests.set_policy(principal, namespace, policy, remove=True)

    @reads("exchanges.list")
    async def defaults(self, namespace: str) -> QueueDefaults:
        return QueueDefaults(*astuple((await self._topology(namespace)).policies.defaults))

    @changes("policies.set")
    async def set_defaults(
        self, namespace: str, defaults: QueueDefaults, *, dry_run: bool = False
    ) -> None:
        """Replace all defaults. Raises InvalidArgument."""
        call = self._requests.check_policy if dry_run else self._requests.set_policy
        await call(require_principal(), namespace, Defaults(*astuple(defaults)))


def route_in(
    topology: Topology, exchange: str, key: str, headers: Table, tried: set[str] | None = None
) -> list[str]:
    """Return the sorted queues of a message, and add the exchanges on its way to `tried`."""
    short_string(key)
    message = Message(exchange, key, properties_of(headers), b"")
    topology.exchange(exchange)
    routed = topology.route(exchange, message, is_due=True, tried=tried)
    return sorted(one.name for one in routed if one is not MQTT_SESSIONS)


async def policies_in(
    topology: Topology, *, with_matches: bool, policies: Policies | None = None
) -> list[QueuePolicy]:
    """Return the topology's policies, or these, in order. `with_matches` counts their queues."""
    policies = policies or topology.policies
    by_key, matches = policies.by_key, Counter[tuple[bool, str]]()
    if with_matches and by_key:
        per_turn = max(MATCHES_PER_TURN // len(by_key), 1)
        for number, queue in enumerate(filter(None, map(topology.active, [*topology.queues])), 1):
            matched = queue.under(policies).matched
            matches[False, matched.policy] += 1
            matches[True, matched.operator_policy] += 1
            if number % per_turn == 0:
                await yield_to_loop()
    return [_policy_info(by_key[key], matches[key]) for key in sorted(by_key)]


def _policy_info(one: Policy, matched_queues: int) -> QueuePolicy:
    rules = one.pattern, {**one.table}, one.apply_to, one.priority
    return QueuePolicy(one.name, *rules, one.is_operator, matched_queues)


def _page[Item](
    items: Iterable[Item], key: Callable[[Item], list[str]], page: str
) -> tuple[list[Item], str]:
    last = page.split(".") if page else []
    try:
        last = [bytes.fromhex(one).decode() for one in last]
    except ValueError:
        raise InvalidArgument(f"invalid page {quoted(page)}; use that of the last reply") from None
    found = nsmallest(PAGE_ITEMS + 1, (one for one in items if key(one) > last), key)
    if len(found) <= PAGE_ITEMS:
        return found, ""
    return found[:-1], ".".join(one.encode().hex() for one in key(found[-2]))


def _binding_key(one: Binding) -> list[str]:
    digest = sha256(one.arguments).hexdigest()[:16] if one.arguments else ""
    return [one.source, one.destination, one.routing_key, "x" * one.to_exchange, digest]


def _known(arguments: Table, names: Iterable[str]) -> bytes:
    if unknown := sorted({*arguments}.difference(names)):
        raise InvalidArgument(f"unknown argument {quoted(unknown[0])}; use {', '.join(names)}")
    return encode_table(arguments)


def json_value(value: Any) -> Any:
    """Convert the values of a table that JSON lacks to text."""
    match value:
        case dict():
            return {name: json_value(one) for name, one in value.items()}
        case list():
            return [*map(json_value, value)]
        case bytes():
            return value.decode(errors="backslashreplace")
        case float() if math.isfinite(value):
            return value
        case None | int() | str():
            return value
    return str(value)


def exchange_info(one: Exchange) -> ExchangeInfo:
    arguments = json_value(decode_table(one.arguments))
    flags = one.durable, one.auto_delete, one.internal
    return ExchangeInfo(one.name, one.type, *flags, arguments, one.matched.policy)


def queue_info(namespace: str, one: Queue) -> QueueInfo:
    arguments, topic = json_value(decode_table(one.arguments)), queue_topic(namespace, one).full
    declared = one.name, one.durable, one.auto_delete, arguments, bool(one.holder)
    policy, operator_policy, definition = one.matched
    return QueueInfo(*declared, topic, policy, operator_policy, {**definition})


def binding_info(one: Binding) -> BindingInfo:
    arguments = json_value(decode_table(one.arguments))
    return BindingInfo(one.source, one.destination, one.routing_key, arguments, one.to_exchange)


def _existing(topology: Topology, wanted: Binding) -> Binding:
    """Return this binding, or else the only one that lists show like it."""
    bindings = topology.bindings_from(wanted.source)
    if wanted in bindings:
        return wanted

    def shown(one: Binding) -> str:
        return json.dumps(json_value(decode_table(one.arguments)), sort_keys=True)

    names, arguments = wanted._replace(arguments=b""), shown(wanted)
    found = [x for x in bindings if x._replace(arguments=b"") == names and shown(x) == arguments]
    described = (
        f"from {quoted(wanted.source)} to {quoted(wanted.destination)} with the key"
        f" {quoted(wanted.routing_key)}"
    )
    if not found:
        raise ResourceNotFound(f"no binding {described} and these arguments; list the bindings")
    if len(found) > 1:
        raise InvalidArgument(
            f"{len(found)} bindings {described} differ only in the types of their arguments; remove"
            " one in the console or with an AMQP client"
        )
    return found[0]


def _binding(info: BindingInfo) -> Binding:
    arguments = encode_table(info.arguments)
    return Binding(info.exchange, info.destination, info.routing_key, arguments, info.to_exchange)
