"""The register of a broker's connections in all protocols: their limits, and how they end."""

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from shlex import quote
from typing import Final

from broker.access.control import AccessControl
from broker.access.reauthorization import Reauthorizer
from broker.access.refusals import LOGIN
from broker.access.rules import LOOKUP, PRODUCE, Resource
from broker.access.shares import Shares
from broker.api.connection import Connection, Socket, TenantUse
from broker.api.requests import ConnectionReplaced, Login, Principal, TooManyConnections
from broker.settings import BrokerSettings
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.runtime.clock import Clock, yield_to_loop
from magnetar.runtime.network import Address
from metadata.brokers import AMQP, GRPC, KAFKA, MQTT, PULSAR, ROCKETMQ
from serverlib.runtime.cycles import free_when_unused
from serverlib.runtime.log_throttle import LogThrottle

PROTOCOLS: Final = (GRPC, PULSAR, KAFKA, AMQP, MQTT, ROCKETMQ)
ONE_NAMESPACE: Final = frozenset({KAFKA, AMQP, MQTT})
"""The protocols whose connections stay in the namespace of their login."""
SPARE_LOGINS: Final = 256
"""How many connections may be logging in at a port that is otherwise full."""
ID_BYTES: Final = 8
CONNECTIONS_PER_TURN: Final = 2_000
"""The number of connections to go through before yielding to the event loop."""

_DISCONNECTED: Final = "the connection has ended; connect again"

_log = logging.getLogger(__name__)
_drops = LogThrottle()


@dataclass(slots=True)
class _Port:
    """The connections of one protocol. A `limit` of 0 means none."""

    limit: int = 0
    setting: str = ""
    logging_in: Shares[Connection] = field(default_factory=Shares)
    """By the client's host."""
    admitted: Shares[Connection] = field(default_factory=Shares)
    """By `Connection.account`."""
    by_client: dict[tuple[str, ...], Connection] = field(default_factory=dict)
    """The newest admitted connection with each `Connection.client_key`."""
    refused_total: int = 0

    @property
    def is_full(self) -> bool:
        return 0 < self.limit <= self.admitted.total


class _Watch:
    """The `RevocableSession` through which the end of its credentials ends a connection."""

    __slots__ = ("_connection", "_register")

    def __init__(self, register: ConnectionRegister, connection: Connection) -> None:
        self._register = register
        self._connection = connection

    @property
    def closed(self) -> bool:
        return self._connection.error is not None

    def end(self, error: MagnetarError) -> None:
        self._register.end(self._connection, error)


class ConnectionRegister:
    """The open connections of one broker.

    A handler calls `add` for a new connection, `admit` after its login, and `remove` at its end.
    `tenant_limit` returns a tenant's `max_connections`, or 0 if it has none.
    """

    def __init__(
        self,
        settings: BrokerSettings,
        access: AccessControl,
        clock: Clock,
        tenant_limit: Callable[[str], int],
    ) -> None:
        self._broker_id = settings.broker_id
        self._access = access
        self._clock = clock
        self._tenant_limit = tenant_limit
        self.reauthorizer = Reauthorizer(access, clock)
        self._ports = {
            GRPC: _Port(),
            PULSAR: _Port(settings.pulsar.max_connections, "pulsar.max_connections"),
            KAFKA: _Port(settings.kafka.max_connections, "kafka.max_connections"),
            AMQP: _Port(settings.amqp.max_connections, "amqp.max_connections"),
            MQTT: _Port(settings.mqtt.max_connections, "mqtt.max_connections"),
            ROCKETMQ: _Port(settings.rocketmq.max_clients, "rocketmq.max_clients"),
        }
        self._by_id: dict[str, Connection] = {}
        self._per_tenant = Counter[str]()
        self._admitted_total = 0

    # --- reading

    def get(self, connection_id: str) -> Connection | None:
        return self._by_id.get(connection_id)

    def all(self) -> Iterable[Connection]:
        """Return a live view of the connections that have logged in."""
        return self._by_id.values()

    def counts(self) -> Mapping[str, int]:
        """Return for each protocol the number of connections that have logged in."""
        return {protocol: port.admitted.total for protocol, port in self._ports.items()}

    def count_of(self, tenant: str) -> int:
        """Return the number of connections that count against a tenant's limit."""
        return self._per_tenant[tenant]

    def refusals(self) -> Mapping[str, int]:
        """Return for each protocol how often a limit has refused a connection."""
        return {protocol: port.refused_total for protocol, port in self._ports.items()}

    async def measure_rates(self, elapsed_s: float) -> None:
        """Update the rates of all connections, and drop their closed sessions.

        `elapsed_s` is the time since the last call.
        """
        for number, connection in enumerate([*self._by_id.values()], 1):
            connection.forget_closed_sessions()
            for use in connection.uses.values():
                use.measure_rates(elapsed_s)
            if not number % CONNECTIONS_PER_TURN:
                await yield_to_loop()

    # --- opening

    def add(
        self, protocol: str, address: Address, socket: Socket | None, *, is_encrypted: bool
    ) -> Connection:
        """Register a connection that has not logged in.

        If too many sockets are in that state, drop the oldest of the host that has the most.
        """
        now_ms, port = self._clock.wall_ms(), self._ports[protocol]
        connection = Connection(protocol, address, socket, now_ms, is_encrypted=is_encrypted)
        if protocol not in ONE_NAMESPACE:
            connection.sessions = []
        if socket is not None:
            port.logging_in.add(address.host, connection)
            if port.logging_in.total + port.admitted.total > port.limit + SPARE_LOGINS:
                self._drop(port.logging_in.of_largest(newest=False), port)
        return connection

    def _drop(self, connection: Connection, port: _Port) -> None:
        socket, address = connection.socket, connection.address
        self.remove(connection)
        if _drops.should_log(address.host):
            _log.info("dropping %s, which has not logged in: %s", address, _port_is_full(port))
        if socket is not None:
            socket.abort()

    async def permitted_tenant(self, principal: Principal, namespace: Resource) -> str:
        """Return the tenant of a namespace that a login names, or "" if the caller may not use it.

        Anybody can name a namespace, so the name alone must not take one of a tenant's connections.
        """
        for operation in (LOOKUP, "exchanges.list"):
            if await self._access.allows(principal, operation, namespace):
                return namespace.tenant
        return ""

    def admit(self, connection: Connection, principal: Principal, tenant: str = "") -> None:
        """Count a connection that has logged in, and end its socket when its credentials end.

        `tenant` is one in which the principal is known to have a permission. At a limit, the
        connection replaces one with the same `client_key`, which may be half-open. Raises
        TooManyConnections, or the error that has ended the connection.
        """
        if connection.error is not None:
            raise connection.error
        port, tenant = self._ports[connection.protocol], principal.tenant or tenant
        account = tenant or f"/{principal.role}"  # no tenant's name has a slash
        if (earlier := port.by_client.get(connection.client_key)) and (
            port.is_full or self._is_at_limit(tenant)
        ):
            self.end(earlier, ConnectionReplaced("another connection has the same client id"))
        else:
            with self._recording_refusal(replace(principal, connection=connection), tenant):
                self._check_limit(port, tenant)
                self._make_room(port, account)
        if connection.client_key:
            port.by_client[connection.client_key] = connection
        port.logging_in.discard(connection.address.host, connection)
        port.admitted.add(account, connection)
        connection.account, connection.tenant = account, principal.tenant or connection.tenant
        connection.id, connection.login = self._new_id(connection), Login(principal)
        self._by_id[connection.id] = connection
        if tenant:
            self._begin_use(connection, tenant)
        if connection.socket is not None:
            watched = replace(principal, login=connection.login, connection=None)
            self.reauthorizer.add(watched, "cluster.get", Resource(), _Watch(self, connection))

    @contextmanager
    def _recording_refusal(self, principal: Principal, tenant: str) -> Iterator[None]:
        try:
            yield
        except TooManyConnections as error:
            self._access.refusals.add(principal, LOGIN, Resource(tenant), error)
            raise

    def _new_id(self, connection: Connection) -> str:
        """A plain number would tell a tenant how many connections the others open."""
        self._admitted_total += 1
        unique = f"{self._admitted_total} {connection.since_ms} {connection.address}"
        return f"{self._broker_id}:{blake2b(unique.encode(), digest_size=ID_BYTES).hexdigest()}"

    def _make_room(self, port: _Port, account: str) -> None:
        """At a full port, an account gets a connection of one that has at least two more."""
        if not port.is_full:
            return
        if port.admitted.count(account) + 1 >= port.admitted.most:
            port.refused_total += 1
            raise TooManyConnections(f"{_port_is_full(port)}; use another broker, or raise it")
        error = TooManyConnections(
            f"{_port_is_full(port)}, and this tenant or user had more than its share; use another"
            " broker, or raise it"
        )
        self.end(port.admitted.of_largest(newest=True), error)

    def _is_at_limit(self, tenant: str) -> bool:
        return bool(tenant) and 0 < self._tenant_limit(tenant) <= self._per_tenant[tenant]

    def _check_limit(self, port: _Port, tenant: str) -> None:
        if self._is_at_limit(tenant):
            port.refused_total += 1
            limit = self._tenant_limit(tenant)
            raise TooManyConnections(
                f"limit of connections reached ({limit:,} per broker; max_connections of tenant"
                f" {quote(tenant)}); close another connection, or ask the cluster's operator to"
                " raise it"
            )

    def _begin_use(self, connection: Connection, tenant: str) -> TenantUse:
        self._per_tenant[tenant] += 1
        use = connection.uses[tenant] = TenantUse()
        return use

    def use(self, principal: Principal, operation: str, resource: Resource) -> TenantUse:
        """Note an authorized PRODUCE or CONSUME, and return the counters for its traffic.

        The first use of a tenant counts against its limit. Raises TooManyConnections, or the error
        that has ended the connection. A caller without a connection gets counters of its own.
        """
        if (connection := principal.connection) is None:
            return TenantUse()
        if connection.error is not None:
            raise connection.error
        if (use := connection.uses.get(resource.tenant)) is None:
            with self._recording_refusal(principal, resource.tenant):
                self._check_limit(self._ports[connection.protocol], resource.tenant)
            use = self._begin_use(connection, resource.tenant)
        use.add_topic(resource.topic, publishes=operation == PRODUCE)
        return use

    # --- ending

    def end(self, connection: Connection, error: MagnetarError, tenant: str = "") -> None:
        """Close a connection, and tell its client why.

        If `tenant` is given and the connection can use other tenants too, end only its sessions in
        that tenant, whether or not it has used another.
        """
        if connection.error is not None:
            return
        if tenant not in ("", connection.tenant) and connection.sessions is not None:
            if tenant in connection.uses:
                self._end_use(connection, tenant, error)
            connection.end_sessions(error, tenant)
            return
        socket = connection.socket
        self.remove(connection, error)
        connection.end_sessions(error)
        if socket is not None:
            socket.end(error)

    def remove(self, connection: Connection, error: MagnetarError | None = None) -> None:
        """Forget a connection that has ended. A second call does nothing."""
        if connection.error is not None:
            return
        connection.error = error = error or ConnectionFailed(_DISCONNECTED)
        port = self._ports[connection.protocol]
        port.logging_in.discard(connection.address.host, connection)
        port.admitted.discard(connection.account, connection)
        self._by_id.pop(connection.id, None)
        if port.by_client.get(connection.client_key) is connection:
            del port.by_client[connection.client_key]
        for tenant in [*connection.uses]:
            self._end_use(connection, tenant, error)
        connection.socket = connection.login = None
        free_when_unused(connection)

    def _end_use(self, connection: Connection, tenant: str, error: MagnetarError) -> None:
        connection.uses.pop(tenant).error = error
        self._per_tenant[tenant] -= 1
        if not self._per_tenant[tenant]:
            del self._per_tenant[tenant]


def _port_is_full(port: _Port) -> str:
    return f"limit of connections reached ({port.limit:,} per broker; setting {port.setting})"
