"""Lists and closes the connections in the registers of all brokers."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import asdict, dataclass, replace
from itertools import chain
from operator import attrgetter
from typing import Final, TypeVar

from broker.access.connections import PROTOCOLS
from broker.access.rules import Resource
from broker.api.connection import Connection, TenantUse
from broker.api.requests import ClosedByAdministrator, Principal
from broker.service.broker import Broker
from magnetar.abridge import quoted
from magnetar.admin.admin import Admin
from magnetar.admin.connection_values import ClosedConnections, ConnectionInfo, ConnectionList
from magnetar.admin.connections import Connections, check_limit
from magnetar.errors import InvalidArgument, MagnetarError, NotSupported, ResourceNotFound
from magnetar.runtime.clock import yield_to_loop

SHOWN_TOPICS: Final = 20
ANSWER_TIMEOUT_S: Final = 10.0
CLOSES_PER_TURN: Final = 200
REASON: Final = "an administrator has closed the connection"

Answer = TypeVar("Answer")


@dataclass(frozen=True, slots=True)
class ConnectionFilter:
    """Selects connections. An empty field matches all. `tenant` is what was authorized."""

    tenant: str = ""
    user: str = ""
    protocol: str = ""
    topic: str = ""

    def matches(self, connection: Connection) -> bool:
        if connection.login is None or self.protocol not in ("", connection.protocol):
            return False
        if self.tenant and self.tenant not in connection.uses:
            return False
        if self.user and not self._is_user(connection.login.principal):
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
        return self.user == f"{home}/{principal.name}" or (
            (self.tenant, self.user) == (home, principal.name)
        )

    def uses(self, connection: Connection) -> dict[str, TenantUse]:
        """Return those uses of a matching connection that the caller may see."""
        return {self.tenant: connection.uses[self.tenant]} if self.tenant else connection.uses


class ConnectionAdministration:
    """Serves the admin calls on connections. With `only_here`, a call asks no other broker."""

    def __init__(self, broker: Broker, peer: Callable[[str], Admin]) -> None:
        self._broker = broker
        self._broker_id = broker.settings.broker_id
        self._register = broker.connections
        self._peer = peer

    async def list(
        self, wanted: ConnectionFilter, limit: int, after: str, *, only_here: bool = False
    ) -> ConnectionList:
        """Return the first `limit` connections whose ids follow `after`."""
        check_limit(limit)
        if wanted.protocol not in ("", *PROTOCOLS):
            raise InvalidArgument(
                f"unknown protocol {quoted(wanted.protocol)}; use one of {', '.join(PROTOCOLS)}"
            )
        wanted = replace(wanted, topic=Resource.named(topic=wanted.topic).topic)
        pages, unanswered = await self._ask_others(
            lambda other: other.list(**asdict(wanted), limit=limit, after=after), only_here
        )
        matching = (one for one in self._register.all() if one.id > after and wanted.matches(one))
        here = heapq.nsmallest(limit + 1, matching, key=attrgetter("id"))
        found = sorted(
            chain((self._info(one, wanted) for one in here), *(one.connections for one in pages)),
            key=attrgetter("id"),
        )
        has_more = len(found) > limit or any(one.next_after for one in pages)
        page = tuple(found[:limit])
        return ConnectionList(page, page[-1].id if has_more else "", unanswered)

    async def close(self, tenant: str, connection_id: str, *, only_here: bool = False) -> None:
        """Close one connection. Raises ResourceNotFound, also if it does not use the tenant."""
        broker_id = connection_id.rpartition(":")[0]
        other = next((x for x in self._broker.directory.all() if x.broker_id == broker_id), None)
        if other is not None and broker_id != self._broker_id and not only_here:
            await self._peer(str(other.address)).connections.close(connection_id, tenant=tenant)
            return
        found = self._register.get(connection_id)
        if found is None or not ConnectionFilter(tenant).matches(found):
            raise ResourceNotFound(
                f"connection {quoted(connection_id)} not found; it may have ended, so list the"
                " connections again"
            )
        self._register.end(found, ClosedByAdministrator(REASON), tenant)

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
        results, unanswered = await self._ask_others(
            lambda other: other.close_user(user, tenant=tenant), only_here
        )
        return ClosedConnections(len(here) + sum(one.closed for one in results), unanswered)

    async def _ask_others(
        self, ask: Callable[[Connections], Awaitable[Answer]], only_here: bool
    ) -> tuple[tuple[Answer, ...], dict[str, str]]:
        """Return the answers of the other brokers, and the reason for each that gave none."""
        answers, unanswered = [], dict[str, str]()

        async def ask_one(name: str, address: str) -> None:
            try:
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    answers.append(await ask(self._peer(address).connections))
            except TimeoutError:
                unanswered[name] = f"no response within {ANSWER_TIMEOUT_S:g} s"
            except NotSupported:
                unanswered[name] = "it runs release 0.3 or older, which lacks this call; upgrade it"
            except MagnetarError as error:
                unanswered[name] = str(error)

        others = () if only_here else self._broker.directory.all()
        await asyncio.gather(
            *(
                ask_one(x.broker_id, str(x.address))
                for x in others
                if x.broker_id != self._broker_id
            )
        )
        return tuple(answers), unanswered

    def _info(self, connection: Connection, wanted: ConnectionFilter) -> ConnectionInfo:
        assert connection.login is not None
        by_tenant = wanted.uses(connection)
        uses = by_tenant.values()
        return ConnectionInfo(
            id=connection.id,
            broker_id=self._broker_id,
            protocol=connection.protocol,
            user=connection.login.principal.role,
            tenants=tuple(sorted(by_tenant)),
            address=str(connection.address),
            tls=connection.is_encrypted,
            client_name=connection.client_name,
            client_version=connection.client_version,
            client_id=connection.client_id,
            connected_since_ms=connection.since_ms,
            publishes_to=_last(one.published for one in uses),
            consumes_from=_last(one.consumed for one in uses),
            messages_in=sum(one.messages_in for one in uses),
            bytes_in=sum(one.bytes_in for one in uses),
            messages_out=sum(one.messages_out for one in uses),
            bytes_out=sum(one.bytes_out for one in uses),
            namespace=connection.namespace,
        )


def _last(topics: Iterable[Iterable[str]]) -> tuple[str, ...]:
    return tuple(chain(*topics))[-SHOWN_TOPICS:]
