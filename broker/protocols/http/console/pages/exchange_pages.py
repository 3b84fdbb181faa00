"""Exchanges with their bindings and unroutable messages, and where a routing key would go."""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import chain, takewhile
from operator import attrgetter, eq
from typing import Final, NamedTuple

from broker.access.rules import Resource
from broker.features.queues.requests import exchange_resource, publish_resource
from broker.features.queues.routing.topology import BUILT_IN, Topology
from broker.features.queues.routing.values import DELAYED_TYPE, Binding, Exchange, MatchType
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    NAMESPACE,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages.bindings import binding_values, on_exchange
from broker.service.administration import operations as ops
from broker.service.administration.paging import Key
from broker.service.administration.queues.exchanges import exchange_info, route_in, routing_resource
from broker.service.doctor.findings import counted
from broker.service.doctor.queue_rules import of_unroutable
from magnetar.admin.codec import table_of
from magnetar.admin.exchange_values import ExchangeInfo, UnroutableList
from magnetar.errors import InvalidArgument, ResourceExists, ResourceNotFound
from magnetar.mqtt_filters import JOINED_EXCHANGE

TYPES: Final = (*MatchType, DELAYED_TYPE)
NAMED_QUEUES: Final = 3
"""The number of queues that the notice of a publish names."""


class ExchangeRow(NamedTuple):
    namespace: str
    exchange: Exchange
    bindings: int
    unroutable: int


_COLUMNS: Final[dict[str, Key[ExchangeRow]]] = {
    "name": lambda one: f"{one.namespace}/{one.exchange.name}",
    "type": attrgetter("exchange.type"),
    "bindings": attrgetter("bindings"),
    "unroutable": attrgetter("unroutable"),
}


def _listing(
    call: PageCall, topologies: Mapping[str, Topology], unroutable: UnroutableList
) -> Listing[ExchangeRow]:
    """List the exchanges. Across namespaces, leave out the built-in ones that are unused."""
    counts = {(one.namespace, one.exchange): one.messages for one in unroutable.exchanges}
    rows = (
        ExchangeRow(space, one, len(topology.bindings_from(name)), counts.get((space, name), 0))
        for space, topology in topologies.items()
        for name, one in topology.exchanges.items()
    )
    shown = (
        one
        for one in rows
        if call.namespace or one.bindings or one.unroutable or one.exchange.name not in BUILT_IN
    )
    listing = Listing("exchanges", shown, call.query, _COLUMNS)
    listing.unanswered = unroutable.unanswered
    return listing


def _routes(
    call: PageCall,
    topology: Topology,
    exchange: str,
    bindings: Iterable[Binding],
    drawn: Iterable[str],
) -> Values:
    """Return the bindings, or after a routing test its result and the bindings that it tried."""
    values: Values = {"reached": None, "route_problem": "", "reaches_mqtt": False}
    if (key := call.query.get("key")) is not None:
        tried: set[str] = set()
        try:
            reached = route_in(topology, exchange, key, table_of(call.text("headers")), tried)
        except (InvalidArgument, ResourceNotFound) as error:
            values["route_problem"] = str(error)
        else:
            values["reached"], names, folded = reached, {*reached}, key.casefold()
            values["reaches_mqtt"] = topology.joins_mqtt and JOINED_EXCHANGE in tried

            def relevance(one: Binding) -> int:
                if reached:
                    return one.to_exchange or one.destination in names
                return sum(
                    takewhile(bool, map(eq, folded, one.routing_key.casefold(), strict=False))
                )

            bindings = chain.from_iterable(map(topology.bindings_from, tried))
            return values | binding_values(call, topology, bindings, tried, relevance)
    return values | binding_values(call, topology, bindings, [*drawn])


async def _exchanges(call: PageCall) -> Values:
    lists = call.administration.queue_lists
    if not call.namespace:
        (topologies, unanswered), unroutable = await asyncio.gather(
            lists.topologies(), lists.unroutable()
        )
        listing = _listing(call, topologies, unroutable)
        listing.unanswered = {**unanswered, **listing.unanswered}
        namespaces = await lists.namespaces()
        return {"template": "all-exchanges", "exchanges": listing, "namespaces": namespaces}
    unroutable = await lists.unroutable(call.namespace)
    topology = await lists.topology(call.namespace)
    tested = call.query.get("exchange", "")
    return {
        "exchanges": _listing(call, {call.namespace: topology}, unroutable),
        "types": TYPES,
        **_routes(call, topology, tested, topology.bindings(), ()),
    }


async def _exchange(call: PageCall) -> Values:
    lists, name = call.administration.queue_lists, call.query.get("name", "")
    resource, now_ms = exchange_resource(call.namespace, name), call.broker.clock.wall_ms()
    target = resource if name else publish_resource(call.namespace, None)
    may = {
        "may_bind": bool(name) and await call.may(ops.Exchanges.bind, resource),
        "may_count": await call.may(ops.Exchanges.bind, resource),
        "may_publish": await call.may(ops.PUBLISHING, target),
        "may_delete": name not in BUILT_IN
        and await call.may(ops.Exchanges.delete_exchange, resource),
    }
    unroutable = await lists.unroutable(call.namespace)
    own = next((one for one in unroutable.exchanges if one.exchange == name), None)
    topology = await lists.topology(call.namespace)
    exchange = topology.exchange(name)
    bindings = topology.bindings_to(name, is_exchange=True) | topology.bindings_from(name)
    alternate = exchange.alternate_in_effect
    return {
        **may,
        "exchange": exchange_info(exchange),
        "binding_count": len(topology.bindings_from(name)),
        "alternate": alternate,
        "lacks_alternate": alternate is not None and alternate not in topology.exchanges,
        "unroutable": own,
        "unanswered": unroutable.unanswered,
        "findings": [replace(x, subject=None) for x in of_unroutable(own, now_ms)] if own else [],
        **_routes(call, topology, name, bindings, [name]),
    }


def _on_new_exchange(fields: Mapping[str, str]) -> Resource:
    return on_exchange({**fields, "exchange": fields.get("exchange", "").strip()})


async def _create(call: PageCall) -> Done:
    name, arguments = call.verbatim("exchange").strip(), table_of(call.text("arguments"))
    if alternate := call.text("alternate"):
        arguments["alternate-exchange"] = alternate
    info = ExchangeInfo(name, call.text("type"), arguments=arguments)
    if not await call.administration.exchanges.create_exchange(call.namespace, info):
        raise ResourceExists(f"the exchange {name} exists already, so nothing was created")
    return Done(
        url("exchange", namespace=call.namespace, name=name), f"Created the exchange {name}."
    )


async def _ask_to_delete(call: PageCall) -> Question:
    name = call.verbatim("exchange")
    topology = await call.broker.exchanges.stored_topology(call.principal, call.namespace)
    delayed = " and its delayed messages" * (topology.exchange(name).type == DELAYED_TYPE)
    bindings = topology.bindings_from(name) | topology.bindings_to(name, is_exchange=True)
    return Question(
        f"Delete the exchange {name}?",
        f"This deletes its {counted(len(bindings), 'binding')}{delayed}, and publishing to it"
        " fails. Queues keep their messages. It cannot be undone.",
        "Delete exchange",
    )


async def _delete(call: PageCall) -> Done:
    name = call.verbatim("exchange")
    await call.administration.exchanges.delete_exchange(call.namespace, name, if_unused=False)
    return Done(url("exchanges", namespace=call.namespace), f"Deleted the exchange {name}.")


def _on_publish(fields: Mapping[str, str]) -> Resource:
    namespace, exchange = fields.get("namespace", ""), fields.get("exchange", "")
    return routing_resource(namespace, exchange, None, fields.get("key", ""))


async def _publish(call: PageCall) -> Done:
    name, key = call.verbatim("exchange"), call.verbatim("key")
    payload = call.form.get("payload", "").replace("\r\n", "\n").encode()
    headers = table_of(call.text("headers"))
    queues = await call.administration.exchanges.publish(
        namespace=call.namespace,
        exchange=name,
        key=key,
        payload=payload,
        headers=headers,
        priority=0,
        ttl_ms=0,
    )
    if not queues:
        raise InvalidArgument(
            "the message reached no queue, and was not stored; test its route to see the bindings"
        )
    named = ", ".join(queues[:NAMED_QUEUES]) + ", …" * (len(queues) > NAMED_QUEUES)
    page, subject = ("queue", key) if call.text("back") == "queue" else ("exchange", name)
    return Done(
        url(page, namespace=call.namespace, name=subject),
        f"Published the message to {counted(len(queues), 'queue')}: {named}",
    )


PAGES: Final = (
    ConsolePage("exchanges", ops.QueueLists.page, _exchanges, NAMESPACE, is_scope_optional=True),
    ConsolePage("exchange", ops.QueueLists.topology, _exchange, NAMESPACE),
)
ACTIONS: Final = (
    Action("create-exchange", ops.Exchanges.create_exchange, _create, resource=_on_new_exchange),
    Action(
        "delete-exchange",
        ops.Exchanges.delete_exchange,
        _delete,
        ask=_ask_to_delete,
        resource=on_exchange,
    ),
    Action(
        "publish-to-exchange",
        ops.Exchanges.publish,
        _publish,
        private_fields=("payload", "headers"),
        resource=_on_publish,
    ),
)
