"""What a broker knows about one connection of a client, in any protocol."""

from typing import TYPE_CHECKING, Final, Protocol

from magnetar.admin.connection_values import ClientInfo
from magnetar.errors import MagnetarError
from magnetar.runtime.network import Address

if TYPE_CHECKING:
    from broker.api.requests import Login

MAX_TEXT_CHARACTERS: Final = 200
"""The length at which a text that a client gives about itself is cut."""
MAX_TOPICS: Final = 1_000
"""How many topics are remembered per connection, tenant and direction. The oldest is forgotten."""
SPARE_SESSIONS: Final = 16
NO_TRAFFIC: Final[tuple[int, ...]] = (0, 0, 0, 0)


class RevocableSession(Protocol):
    """A long-lived operation, such as a producer or a consumer, that can be ended with an error."""

    @property
    def closed(self) -> bool: ...

    def end(self, error: MagnetarError) -> None: ...


class Socket(Protocol):
    """A protocol handler's end of a TCP connection."""

    def end(self, error: MagnetarError) -> None:
        """Tell the client why, as far as the protocol allows, and close the connection."""

    def abort(self) -> None:
        """Drop the connection at once."""


class TenantUse:
    """The topics of one tenant that a connection has used, and its traffic with them."""

    __slots__ = (
        "bytes_in",
        "bytes_out",
        "consumed",
        "error",
        "messages_in",
        "messages_out",
        "published",
        "rates",
        "sampled",
    )

    def __init__(self) -> None:
        self.messages_in = self.bytes_in = self.messages_out = self.bytes_out = 0
        self.sampled = NO_TRAFFIC
        """The counters at the last `measure_rates`."""
        self.rates: tuple[float, ...] = NO_TRAFFIC
        """Per second: messages in, bytes in, messages out and bytes out."""
        self.published: dict[str, None] = {}
        self.consumed: dict[str, None] = {}
        self.error: MagnetarError | None = None
        """Why this use has ended, or None while it lasts."""

    def add_topic(self, topic: str, *, publishes: bool) -> None:
        topics = self.published if publishes else self.consumed
        if topic and topic not in topics:
            if len(topics) >= MAX_TOPICS:
                del topics[next(iter(topics))]
            topics[topic] = None

    def count_in(self, messages: int, size_bytes: int) -> None:
        """Count what the client has published."""
        self.messages_in += messages
        self.bytes_in += size_bytes

    def count_out(self, messages: int, size_bytes: int) -> None:
        """Count what was delivered to the client."""
        self.messages_out += messages
        self.bytes_out += size_bytes

    def measure_rates(self, elapsed_s: float) -> None:
        """Set `rates` from the growth of the counters since the last call."""
        now = self.messages_in, self.bytes_in, self.messages_out, self.bytes_out
        if now == self.sampled:
            self.rates = NO_TRAFFIC
            return
        self.rates = tuple((a - b) / elapsed_s for a, b in zip(now, self.sampled, strict=True))
        self.sampled = now


class Connection:
    """An entry of `broker.access.connections.ConnectionRegister`, which changes its state.

    A gRPC connection has no `socket`, because gRPC does not expose it. It consists of its sessions.
    """

    __slots__ = (
        "__weakref__",
        "_prune_at",
        "account",
        "address",
        "app_version",
        "client_id",
        "client_key",
        "client_name",
        "client_version",
        "error",
        "id",
        "is_encrypted",
        "login",
        "namespace",
        "protocol",
        "sessions",
        "since_ms",
        "socket",
        "tenant",
        "uses",
    )

    def __init__(
        self,
        protocol: str,
        address: Address,
        socket: Socket | None,
        since_ms: int,
        *,
        is_encrypted: bool,
    ) -> None:
        self.protocol = protocol
        self.address = address
        self.socket = socket
        self.since_ms = since_ms
        self.is_encrypted = is_encrypted
        self.client_name = self.client_version = self.client_id = self.app_version = ""
        self.client_key: tuple[str, ...] = ()
        """Equal for the connections of one client, if its protocol allows it only one."""
        self.id = ""
        """Empty until the client has logged in."""
        self.login: Login | None = None
        self.tenant = ""
        """The only tenant that the connection can use, or "" if it can use several."""
        self.namespace = ""
        """The only namespace that it can use, as tenant/namespace, or "" if it can use several."""
        self.account = ""
        """The tenant or role in whose share of the port's connections this one counts."""
        self.uses: dict[str, TenantUse] = {}
        self.sessions: list[tuple[str, RevocableSession]] | None = None
        """The sessions with their tenants. None if they end only together with the socket."""
        self._prune_at = SPARE_SESSIONS
        self.error: MagnetarError | None = None
        """Why the connection has left the register, or None while it is open."""

    def describe_client(
        self,
        name: object = "",
        version: object = "",
        client_id: object = "",
        app_version: object = "",
    ) -> None:
        """Keep what the client says about itself. An empty value, or one of no text, is ignored."""
        self.client_name = _text(name) or self.client_name
        self.client_version = _text(version) or self.client_version
        self.client_id = _text(client_id) or self.client_id
        self.app_version = _text(app_version) or self.app_version

    def client_of(self, role: str) -> ClientInfo:
        """Return what the statistics of a topic show of this connection."""
        library = f"{self.client_name} {self.client_version}".strip()
        return ClientInfo(
            role,
            str(self.address),
            self.protocol,
            library,
            self.client_id,
            self.id,
            self.app_version,
        )

    def add_session(self, tenant: str, session: RevocableSession) -> None:
        """End the session when the connection, or its use of the tenant, is closed."""
        if self.sessions is None:
            return
        if self.error is not None:
            session.end(self.error)
            return
        if len(self.sessions) >= self._prune_at:
            self.forget_closed_sessions()
        self.sessions.append((tenant, session))

    def forget_closed_sessions(self) -> None:
        """Drop the closed sessions. Each would keep its topic in memory, even after an unload."""
        if self.sessions:
            self.sessions = [one for one in self.sessions if not one[1].closed]
            self._prune_at = 2 * len(self.sessions) + SPARE_SESSIONS

    def end_sessions(self, error: MagnetarError, tenant: str = "") -> None:
        """End the sessions in a tenant, or all sessions."""
        for used, session in [*(self.sessions or ())]:
            if tenant in ("", used) and not session.closed:
                session.end(error)


def _text(value: object) -> str:
    if not isinstance(value, str):
        return ""
    return value[:MAX_TEXT_CHARACTERS].encode(errors="replace").decode()
