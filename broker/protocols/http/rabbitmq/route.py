"""A route of the management API, and the authorized call that its handler gets."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from aiohttp import web

from broker.access.rules import Resource, namespace_resource
from broker.api.requests import Principal
from broker.features.queues.routing.topology import Topology
from broker.protocols.handler import HandlerContext
from broker.service.administration import operations as ops
from broker.service.administration.definitions.values import namespace_of, virtual_host_of
from broker.service.administration.operations import AdministrationApi
from broker.service.broker import Broker
from broker.service.health import BrokerHealth
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, ResourceNotFound, TopicNotFound
from tenants.labels import check_tags

Json = dict[str, Any]
Path = Mapping[str, str]

_KINDS: Final = {str: "a string", int: "an integer", bool: "true or false", dict: "an object"}


def in_namespace(path: Path, _principal: Principal) -> Resource:
    """Return the namespace of the path's virtual host, or the cluster if it has none."""
    return namespace_resource(namespace_of(path["vhost"])) if "vhost" in path else Resource()


def anywhere(_path: Path, _principal: Principal) -> Resource:
    """Return the cluster, as the resource of `ANY_ROLE`."""
    return Resource()


class Reply(NamedTuple):
    """A response with another status than 200 for a body, or 204 for None."""

    status: HTTPStatus
    body: object = None
    location: str = ""


def stored(*, is_new: bool) -> Reply:
    """Return the response to a PUT."""
    return Reply(HTTPStatus.CREATED if is_new else HTTPStatus.NO_CONTENT)


@dataclass(frozen=True, slots=True)
class ManagementCall:
    """An authorized request. Its parsers raise InvalidArgument."""

    context: HandlerContext
    health: BrokerHealth
    api: AdministrationApi
    principal: Principal
    path: Path
    query: Mapping[str, str]
    body: Json
    request: web.Request

    @property
    def broker(self) -> Broker:
        return self.context.broker

    @property
    def namespace(self) -> str:
        """The namespace of the virtual host in the path."""
        return namespace_of(self.path["vhost"])

    def field[Value](self, name: str, default: Value) -> Value:
        """Return a field of the body, which must have the type of its default."""
        value = self.body.get(name)
        if isinstance(default, bool) and value in ("true", "false"):
            value = value == "true"
        elif isinstance(default, dict) and value == []:  # an empty map of Erlang or PHP
            value = None
        elif type(default) is int and isinstance(value, str):
            with suppress(ValueError):
                value = int(value)
        if value is None:
            return default
        if type(value) is not type(default):
            raise InvalidArgument(f"invalid {name} {quoted(value)}; send {_KINDS[type(default)]}")
        return value

    def tags(self) -> tuple[str, ...]:
        """Return the body's tags, which are a list, or one text with commas."""
        tags = self.body.get("tags")
        tags = tags.split(",") if isinstance(tags, str) else [] if tags is None else tags
        if not isinstance(tags, list) or not all(isinstance(one, str) for one in tags):
            raise InvalidArgument(f"invalid tags {quoted(tags)}; send a list of strings")
        check_tags(found := tuple(filter(None, dict.fromkeys(one.strip() for one in tags))))
        return found

    def require(self, *names: str) -> None:
        """Raise InvalidArgument unless the body has these fields."""
        if missing := [name for name in names if self.body.get(name) is None]:
            raise InvalidArgument(f"the body lacks {', '.join(missing)}")

    def flag(self, name: str) -> bool:
        """Return a boolean query parameter, which is false by default."""
        if (text := self.query.get(name, "").lower()) not in ("", "true", "false"):
            raise InvalidArgument(f"invalid {name} {quoted(text)}; use true or false")
        return text == "true"

    async def may(self, operation: ops.Declared, resource: Resource) -> bool:
        name = ops.operation_of(operation).name
        return await self.broker.access.allows(self.principal, name, resource)

    async def permit(self, operation: ops.Declared, resource: Resource) -> None:
        """Raise Unauthorized unless the caller may do the operation."""
        await self.broker.permit(self.principal, ops.operation_of(operation).name, resource)

    async def tenants(self) -> tuple[str, ...]:
        """Return the tenants in which the caller can have permissions."""
        own = self.principal.tenant
        return (own,) if own else await self.api.tenants.list_tenants()

    async def namespaces(self, operation: ops.Declared = ops.Exchanges.exchanges) -> list[str]:
        """Return the path's namespace, or else all in which the caller may do `operation`.

        Raises ResourceNotFound.
        """
        if "vhost" in self.path:
            await self.api.tenants.get_namespace(*self.namespace.split("/"))
            return [self.namespace]
        found = []
        for tenant in await self.tenants():
            with suppress(ResourceNotFound):  # it was deleted meanwhile
                for name in await self.api.tenants.list_namespaces(tenant):
                    resource = Resource.named(namespace=name)
                    if await self.may(operation, resource):
                        found.append(name)
        return sorted(found, key=virtual_host_of)

    async def topology(self) -> Topology:
        """Return the topology of the path's namespace. Use it only until the next `await`."""
        return await self.broker.exchanges.stored_topology(self.principal, self.namespace)

    async def from_topologies[Value](
        self, take: Callable[[str, Topology], list[Value]]
    ) -> list[Value]:
        """Return what `take` returns for each of `namespaces` with its topology."""
        found: list[Value] = []
        for name in await self.namespaces():
            with suppress(TopicNotFound):  # it was deleted meanwhile
                found += take(name, await self.broker.exchanges.topology(self.principal, name))
        return found


class ManagementRoute(NamedTuple):
    """A call of the API. `path` follows /api/, and has a `{name}` for each variable part."""

    method: str
    path: str
    operation: ops.Declared
    """The operation that the caller needs on the `resource`."""
    handler: Callable[[ManagementCall], Awaitable[object]]
    resource: Callable[[Path, Principal], Resource] = in_namespace
    audits_body: bool = True
    """False if the body may have secrets or messages."""
    reads_body: bool = False
    """Whether the handler reads the body itself, after further checks."""


def list_routes(
    path: str, operation: ops.Declared, handler: Callable[[ManagementCall], Awaitable[object]]
) -> tuple[ManagementRoute, ManagementRoute]:
    """Return the routes that list something in all virtual hosts, and in one."""
    return (
        ManagementRoute("GET", path, ops.ANY_ROLE, handler),
        ManagementRoute("GET", f"{path}/{{vhost}}", operation, handler),
    )
