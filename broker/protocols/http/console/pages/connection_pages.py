"""The connections of clients, in all protocols."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import Final

from broker.access.connections import PROTOCOLS
from broker.access.rules import Resource
from broker.features.queues.exchanges.appender import QUEUE_PRODUCER_PREFIX
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    TENANT,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages.tenant_choice import choose_tenant
from broker.service.administration import operations as ops
from broker.service.administration.clients.connections import COLUMNS, ConnectionFilter
from broker.service.administration.clients.refusals import is_visit
from broker.service.administration.other_brokers import BRIEF_TIMEOUT_S
from broker.topic.state.deduplication import AUTOMATIC_PREFIX
from magnetar.admin.connection_values import ConnectionInfo
from magnetar.admin.pages import PageInfo, PageRequest
from magnetar.admin.topic_values import ProducerStats, TopicStats
from magnetar.admin.values import Refusal
from magnetar.errors import ResourceNotFound
from metadata.brokers import AMQP, GRPC, ROCKETMQ

REFUSALS_PER_PAGE: Final = 10


async def connection_listing(call: PageCall, wanted: ConnectionFilter) -> Listing[ConnectionInfo]:
    """List connections. The caller must have authorized the filter's tenant."""

    async def fetch(page: PageRequest) -> tuple[Sequence[ConnectionInfo], PageInfo]:
        found = await call.administration.connections.list(wanted, page, timeout_s=BRIEF_TIMEOUT_S)
        return found.connections, found.page

    return await Listing.fetched("connections", fetch, call.query, COLUMNS, "-since")


async def producer_listing(
    call: PageCall, stats: TopicStats, page_rows: int
) -> Listing[ProducerStats]:
    """List a topic's producers, with a row for each connection that shares one of the broker."""
    shared = (await call.administration.connections.with_publishers(stats)).publishers
    rows = {(one.name, one.client): one for one in stats.producers}
    listed = {one.protocol for one in shared.connections} if shared else set()
    rows = {key: one for key, one in rows.items() if one.client or _protocol(one) not in listed}
    if shared and ROCKETMQ in listed and not shared.page.unanswered:
        rows = {key: one for key, one in rows.items() if not _is_of_gateway(one)}
    for one in shared.connections if shared else ():
        row = ProducerStats(
            name=one.client_id or one.id,
            epoch=0,
            access_mode="shared",
            pending_batches=0,
            last_sequence_id=-1,
            protocol=one.protocol,
            client=one.client,
        )
        rows[row.name, row.client] = row
    columns = {"name": attrgetter("name")}
    listing = Listing("producers", rows.values(), call.query, columns, page_rows=page_rows)
    listing.unanswered = shared.page.unanswered if shared else {}
    return listing


def _is_of_gateway(producer: ProducerStats) -> bool:
    is_generated = producer.name.startswith(AUTOMATIC_PREFIX)
    return is_generated and not producer.client and _protocol(producer) in ("", GRPC)


def _protocol(producer: ProducerStats) -> str:
    return AMQP if producer.name.startswith(QUEUE_PRODUCER_PREFIX) else producer.protocol


async def refusal_listing(
    call: PageCall, tenant: str, is_wanted: Callable[[Refusal], bool]
) -> Listing[Refusal]:
    """List the latest refusals that concern a tenant, or all."""
    await call.permit(ops.Access.known_refusals, Resource(tenant))
    found, unanswered = await call.administration.access.known_refusals(tenant, BRIEF_TIMEOUT_S)
    columns = {
        "user": attrgetter("user"),
        "last": attrgetter("last_time_ms"),
        "count": attrgetter("count"),
    }
    listing = Listing(
        "refusals", filter(is_wanted, found), call.query, columns, "-last", REFUSALS_PER_PAGE
    )
    listing.unanswered = unanswered
    return listing


async def _connections(call: PageCall) -> Values:
    scope = await choose_tenant(
        call, ops.ClientConnections.list, call.text("topic").rpartition("://")[2].partition("/")[0]
    )
    wanted = ConnectionFilter(scope.tenant, *map(call.text, ("user", "protocol", "topic")))

    def is_wanted(one: Refusal) -> bool:
        return wanted.protocol in ("", one.protocol) and not is_visit(one)

    is_narrow = wanted.user or wanted.topic
    return {
        "scope": scope,
        "protocols": PROTOCOLS,
        "connections": await connection_listing(call, wanted),
        "refusals": None if is_narrow else await refusal_listing(call, scope.tenant, is_wanted),
    }


async def _connection(call: PageCall) -> Values:
    scope = await choose_tenant(call, ops.ClientConnections.get)
    is_open = scope.tenant and not call.resource.tenant
    for tenant in scope.choices if is_open else [scope.tenant]:
        with suppress(ResourceNotFound):
            found = await call.administration.connections.get(tenant, call.text("name"))
            return {"tenant": tenant, "one": found}
    return {"tenant": scope.tenant, "one": None}


async def _ask_to_close(call: PageCall) -> Question:
    one = await call.administration.connections.get(call.resource.tenant, call.text("name"))
    return Question(
        f"Close the connection from {one.address}?",
        "Its unacknowledged messages are delivered again, its exclusive queues are deleted with"
        " their messages, and an MQTT client's will is published. Most clients connect again by"
        " themselves.",
        "Close connection",
    )


async def _close(call: PageCall) -> Done:
    tenant, name = call.resource.tenant, call.text("name")
    await call.administration.connections.close(tenant, name)
    return Done(url("connections", tenant=tenant), f"Closed the connection {name}.")


PAGES: Final = (
    ConsolePage("connections", ops.ANY_ROLE, _connections, TENANT, is_scope_optional=True),
    ConsolePage("connection", ops.ANY_ROLE, _connection, TENANT, is_scope_optional=True),
)
ACTIONS: Final = (
    Action(
        "close-connection",
        ops.ClientConnections.close,
        _close,
        TENANT,
        _ask_to_close,
        is_scope_optional=True,
    ),
)
