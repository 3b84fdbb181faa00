"""Lists and closes the connections in the registers of all brokers."""

from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, replace
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from broker.access.connections import CONNECTIONS_PER_TURN, PROTOCOLS
from broker.access.rules import Resource
from broker.api.connection import Connection, TenantUse
from broker.api.requests import ClosedByAdministrator, Principal
from broker.service.administration.clients.privacy import may_see_clients
from broker.service.administration.operation import changes, reads
from broker.service.administration.other_brokers import (
    ANSWER_TIMEOUT_S,
    BRIEF_TIMEOUT_S,
    ask_others,
)
from broker.service.administration.paging import Columns, Rows
from broker.service.broker import Broker
from magnetar.abridge import quoted
from magnetar.admin.admin import Admin
from magnetar.admin.connection_values import ClosedConnections, ConnectionInfo, ConnectionList
from magnetar.admin.connections import Connections
from magnetar.admin.pages import PageInfo, PageRequest
from magnetar.admin.topic_values import TopicStats
from magnetar.errors import InvalidArgument, ResourceNotFound
from magnetar.runtime.clock import yield_to_loop
from metadata.brokers import AMQP, MQTT, ROCKETMQ
from tenants.spellings import role_spelling

SHOWN_TOPICS: Final = 20
SHARING_PROTOCOLS: Final = f"{AMQP},{MQTT},{ROCKETMQ}"
"""The protocols whose connections publish through producers of the broker."""
CLOSES_PER_TURN: Final = 200
REASON: Final = "an administrator has closed the connection"


@dataclass(frozen=True, slots=True)
class ConnectionFilter:
    """Selects connections. An empty field matches all. `tenant` is what was authorized."""

    tenant: str = ""
    user: str = ""
    protocol: str = ""
    topic: str = ""
    published_topic: str = ""

    def matches(self, connection: Connection) -> bool:
        if connection.login is None or (self.protocol and connection.protocol not in self.protocol):
            return False
        if self.tenant and self.tenant not in connection.uses:
            return False
        if self.user and not self._is_user(connection.login.principal):
            return False
        if self.published_topic and not any(
            self.published_topic in one.published for one in self.uses(connection).values()
        ):
            return False
        return not self.topic or any(
            self.topic in one.published or self.topic in one.consumed
            for one in self.uses(connection).values()
        )

    def _is_user(self, principal: Principal) -> bool:
        if self.user == principal.role:
            return True
        if not (home := principal.tenant):
            return False
        return role_spelling(home, self.user) == principal.role or (
            (self.tenant, self.user) == (home, principal.name)
        )

    def uses(self, connection: Connection) -> dict[str, TenantUse]:
        """Return those uses of a matching connection that the caller may see."""
        return {self.tenant: connection.uses[self.tenant]} if self.tenant else connection.uses


def _rate(index: int) -> property:
    return property(lambda row: sum(one.rates[index] for one in row.uses.values()))


class _Row:
    """A connection as far as the caller may see it, with the attributes of `ConnectionInfo`.

    Most rows are only searched and sorted, so each attribute is computed on demand.
    """

    __slots__ = ("_connection", "id", "user", "uses")

    def __init__(self, connection: Connection, wanted: ConnectionFilter) -> None:
        assert connection.login is not None
        self._connection, self.id = connection, connection.id
        self.user = connection.login.principal.role
        self.uses = {**wanted.uses(connection)}

    protocol = property(attrgetter("_connection.protocol"))
    client_name = property(attrgetter("_connection.client_name"))
    client_id = property(attrgetter("_connection.client_id"))
    namespace = property(attrgetter("_connection.namespace"))
    connected_since_ms = property(attrgetter("_connection.since_ms"))
    address = property(lambda row: str(row._connection.address))
    publishes_to = property(lambda row: _last(one.published for one in row.uses.values()))
    consumes_from = property(lambda row: _last(one.consumed for one in row.uses.values()))
    messages_in_per_second, bytes_in_per_second = _rate(0), _rate(1)
    messages_out_per_second, bytes_out_per_second = _rate(2), _rate(3)

    def info(self, broker_id: str) -> ConnectionInfo:
        uses = self.uses.values()
        return ConnectionInfo(
            id=self.id,
            broker_id=broker_id,
            protocol=self.protocol,
            user=self.user,
            tenants=tuple(sorted(self.uses)),
            address=self.address,
            tls=self._connection.is_encrypted,
            client_name=self.client_name,
            client_version=self._connection.client_version,
            client_id=self.client_id,
            app_version=self._connection.app_version,
            connected_since_ms=self.connected_since_ms,
            publishes_to=self.publishes_to,
            consumes_from=self.consumes_from,
            messages_in=sum(one.messages_in for one in uses),
            bytes_in=sum(one.bytes_in for one in uses),
            messages_out=sum(one.messages_out for one in uses),
            bytes_out=sum(one.bytes_out for one in uses),
            namespace=self.namespace,
            messages_in_per_second=self.messages_in_per_second,
            bytes_in_per_second=self.bytes_in_per_second,
            messages_out_per_second=self.messages_out_per_second,
            bytes_out_per_second=self.bytes_out_per_second,
        )


def _text_of(one: ConnectionInfo | _Row) -> str:
    names = one.id, one.protocol, one.user, one.address, one.client_name, one.client_id
    return "\n".join((*names, one.namespace, *one.publishes_to, *one.consumes_from))


COLUMNS: Final = Columns[Any](
    _text_of,
    {
        "id": attrgetter("id"),
        "protocol": attrgetter("protocol"),
        "user": attrgetter("user"),
        "address": attrgetter("address"),
        "client": attrgetter("client_id", "client_name"),
        "since": attrgetter("connected_since_ms"),
        "in": attrgetter("messages_in_per_second"),
        "out": attrgetter("messages_out_per_second"),
        "bytes_in": attrgetter("bytes_in_per_second"),
        "bytes_out": attrgetter("bytes_out_per_second"),
    },
)


class ClientConnections:
    """Serves the admin calls on connections. With `only_here`, a call asks no other broker."""

    def __init__(self, broker: Broker, peer: Callable[[str], Admin]) -> None:
        self._broker = broker
        self._broker_id = broker.settings.broker_id
        self._register = broker.connections
        self._peer = peer

    @reads("connections.list")
    async def list(
        self,
        wanted: ConnectionFilter,
        page: PageRequest,
        after: str = "",
        *,
        only_here: bool = False,
        timeout_s: float = ANSWER_TIMEOUT_S,
    ) -> ConnectionList:
        """Return a page of the connections whose ids follow `after`.

        With `only_here`, the result also has the connections before the page, for merging.
        """
        COLUMNS.check(page)
        if after and page.sort:
            raise InvalidArgument("`after` needs the order of the ids; with `sort`, use `offset`")
        if unknown := {*wanted.protocol.split(",")} - {"", *PROTOCOLS}:
            raise InvalidArgument(
                f"unknown protocol {quoted(min(unknown))}; use one of {', '.join(PROTOCOLS)}"
            )
        wanted = replace(
            wanted, topic=_base(wanted.topic), published_topic=_base(wanted.published_topic)
        )
        pages, unanswered = await ask_others(
            self._broker,
            self._peer,
            lambda other: other.connections.list(**asdict(wanted), page=page, after=after),
            timeout_s,
            only_here=only_here,
        )
        rows, info = await self._own_part(wanted, page, after)
        end = len(rows)
        if not only_here:
            parts = [Rows(x.connections, x.page) for x in pages]
            rows, info = COLUMNS.merge([Rows(rows, info), *parts], page)
            end = page.offset + len(rows)
        next_after = rows[-1].id if rows and end < info.matching and not page.sort else ""
        return ConnectionList(rows, replace(info, unanswered=unanswered), next_after)

    async def _own_part(
        self, wanted: ConnectionFilter, page: PageRequest, after: str
    ) -> Rows[ConnectionInfo]:
        found, total, search = [], 0, page.search.casefold()
        for number, one in enumerate([*self._register.all()], 1):
            if one.id > after and wanted.matches(one):
                row, total = _Row(one, wanted), total + 1
                if not search or search in _text_of(row).casefold():
                    found.append(row)
            if not number % CONNECTIONS_PER_TURN:
                await yield_to_loop()
        rows = []
        for number, row in enumerate(COLUMNS.part(found, replace(page, search="")).rows, 1):
            rows.append(row.info(self._broker_id))
            if not number % CONNECTIONS_PER_TURN:
                await yield_to_loop()
        return Rows(tuple(rows), PageInfo(total, len(found)))

    @reads("connections.list")
    async def most_at_one_broker(self, tenant: str) -> int | None:
        """Return what `max_connections` of a tenant limits, or None if a broker does not say."""
        pages, unanswered = await ask_others(
            self._broker,
            self._peer,
            lambda other: other.connections.list(tenant=tenant, page=PageRequest(limit=1)),
            BRIEF_TIMEOUT_S,
        )
        counts = [self._register.count_of(tenant), *(one.page.total for one in pages)]
        return None if unanswered else max(counts)

    @reads("topics.stats")
    async def with_publishers(self, stats: TopicStats) -> TopicStats:
        """Add the connections that share the broker's producers, if the caller may list them."""
        tenant = Resource.named(topic=stats.topic).tenant
        if all(one.client for one in stats.producers) or not await may_see_clients(
            self._broker.access, tenant
        ):
            return stats
        wanted = ConnectionFilter(tenant, "", SHARING_PROTOCOLS, published_topic=stats.topic)
        found = await self.list(wanted, PageRequest(), timeout_s=BRIEF_TIMEOUT_S)
        return replace(stats, publishers=found)

    @reads("connections.list")
    async def get(
        self, tenant: str, connection_id: str, *, only_here: bool = False
    ) -> ConnectionInfo:
        """Return one connection. Raises ResourceNotFound, also if it does not use the tenant."""
        if not only_here and (other := self._broker_of(connection_id)) is not None:
            return await other.get(connection_id, tenant=tenant)
        row = _Row(self._own(tenant, connection_id), ConnectionFilter(tenant))
        return row.info(self._broker_id)

    @changes("connections.close")
    async def close(self, tenant: str, connection_id: str, *, only_here: bool = False) -> None:
        """Close one connection. Raises ResourceNotFound, also if it does not use the tenant."""
        if not only_here and (other := self._broker_of(connection_id)) is not None:
            await other.close(connection_id, tenant=tenant or None)
            return
        self._register.end(self._own(tenant, connection_id), ClosedByAdministrator(REASON), tenant)

    def _broker_of(self, connection_id: str) -> Connections | None:
        """Return the calls to the broker that has a connection, if that is another live one."""
        broker_id = connection_id.rpartition(":")[0]
        other = next((x for x in self._broker.directory.all() if x.broker_id == broker_id), None)
        if other is None or broker_id == self._broker_id:
            return None
        return self._peer(str(other.address)).connections

    def _own(self, tenant: str, connection_id: str) -> Connection:
        found = self._register.get(connection_id)
        if found is None or not ConnectionFilter(tenant).matches(found):
            raise ResourceNotFound(
                f"connection {quoted(connection_id)} not found; it may have ended, so list the"
                " connections again"
            )
        return found

    @changes("connections.close")
    async def close_user(
        self, tenant: str, user: str, *, only_here: bool = False
    ) -> ClosedConnections:
        """Close the connections that a user has now."""
        if not user:
            raise InvalidArgument("give either the id of a connection or a user")
        here = [*filter(ConnectionFilter(tenant, user).matches, self._register.all())]
        for number, one in enumerate(here, 1):
            self._register.end(one, ClosedByAdministrator(REASON), tenant)
            if not number % CLOSES_PER_TURN:
                await yield_to_loop()
        results, unanswered = await ask_others(
            self._broker,
            self._peer,
            lambda other: other.connections.close_user(user, tenant=tenant or None),
            ANSWER_TIMEOUT_S,
            only_here=only_here,
        )
        return ClosedConnections(len(here) + sum(one.closed for one in results), unanswered)


def _base(topic: str) -> str:
    return Resource.named(topic=topic).topic


def _last(topics: Iterable[Iterable[str]]) -> tuple[str, ...]:
    return tuple(chain(*topics))[-SHOWN_TOPICS:]
