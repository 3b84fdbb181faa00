"""Logs a client in, and enters its connection in the register with its latest credentials."""

from base64 import b64encode
from dataclasses import replace
from typing import Final

from broker.access.refusals import LOGIN, claim_of_name
from broker.access.rules import Resource
from broker.api.connection import Connection
from broker.api.requests import Login, Principal
from broker.service.broker import Broker
from magnetar.errors import MagnetarError, Unauthorized
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT
from metadata.users import UserRecord, Verifier

TOKEN_PREFIX: Final = "token:"


def password_header(user: str, password: str) -> str:
    """Return the `authorization` header for a login whose password may be a token."""
    if password.startswith(TOKEN_PREFIX):
        return f"Bearer {password.removeprefix(TOKEN_PREFIX)}"
    return f"Basic {b64encode(f'{user}:{password}'.encode()).decode()}"


def full_namespace(name: str) -> str:
    """Return tenant/namespace for a client's name, which may lack the tenant or be empty."""
    return name if "/" in name else f"{DEFAULT_TENANT}/{name or DEFAULT_NAMESPACE}"


class ConnectionCredentials:
    """All producers and consumers of a connection use its latest credentials."""

    def __init__(self, broker: Broker, connection: Connection, certificate: bytes) -> None:
        self._broker = broker
        self.connection = connection
        self._certificate = certificate
        self._logins: dict[object, Login] = {}
        host, port = connection.address.host, connection.address.port
        self._peer = f"ipv6:[{host}]:{port}" if ":" in host else f"ipv4:{host}:{port}"
        self.principal = Principal(self._peer, problem="the client has not logged in")

    async def identify(self, header: str, tenant: str = "") -> Principal:
        """Return the caller with this `authorization` header, even if it is invalid."""
        found = await self._broker.access.principal(self._peer, header, self._certificate, tenant)
        return self._on_connection(found)

    async def log_in(self, header: str, *, again: bool = False, tenant: str = "") -> None:
        """Set the credentials. Raises Unauthorized or ConnectionFailed.

        If they replace earlier ones, they must give the same roles. A plain user name is also
        sought among the users of `tenant`.
        """
        await self._accept(await self.identify(header, tenant), again)

    async def log_in_user(self, user: UserRecord, verifier: Verifier, *, again: bool) -> None:
        """Like `log_in`, for a client that has proved that it knows the verifier's password."""
        access, found = self._broker.access, Principal(self._peer)
        if access.on:
            found = await access.principal_of_user(self._peer, user, verifier)
        await self._accept(self._on_connection(found), again)

    def _on_connection(self, found: Principal) -> Principal:
        return replace(found, protocol=self.connection.protocol, connection=self.connection)

    async def _accept(self, found: Principal, again: bool) -> None:
        await self._broker.permit(found, "cluster.get", Resource())
        if again and not found.has_roles_of(self.principal):
            raise Unauthorized("the new credentials have other roles; connect again")
        self.principal = found
        for login in self._logins.values():
            login.renew(found)
        if self.connection.login is not None:
            self.connection.login.renew(found)

    def refused(self, error: MagnetarError, tenant: str, name: str = "") -> None:
        """Record a login that has failed outside access control. The client gave both names."""
        found = replace(self.principal, claimed=claim_of_name(name, tenant))
        self._broker.access.refusals.add(self._on_connection(found), LOGIN, Resource(), error)

    async def admit(self, namespace: Resource | None = None) -> None:
        """Finish the first login. Raises TooManyConnections.

        `namespace` is the one that the connection stays in, if its protocol has one.
        """
        register, tenant = self._broker.connections, ""
        if namespace is not None:
            self.connection.tenant = namespace.tenant
            self.connection.namespace = f"{namespace.tenant}/{namespace.namespace}"
            tenant = await register.permitted_tenant(self.principal, namespace)
        register.admit(self.connection, self.principal, tenant)

    def principal_for(self, stream: object) -> Principal:
        """Return the principal for a producer or consumer. Call `forget` when that has ended."""
        login = self._logins[stream] = Login(self.principal)
        return replace(self.principal, login=login)

    def forget(self, stream: object) -> None:
        self._logins.pop(stream, None)
