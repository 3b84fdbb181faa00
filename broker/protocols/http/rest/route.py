"""A REST route, the decorator that declares it, and the call that its handler receives."""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from inspect import get_annotations
from typing import Any, Final, Literal

from broker.api.requests import Principal
from broker.protocols.http.credentials import MESSAGING
from broker.protocols.http.rest.path_parts import topic_of
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from broker.service.broker import Broker
from broker.service.gateway.gateway import GatewayRequest

JSON: Final = "application/json"
TEXT: Final = "text/plain"
BYTES: Final = "application/octet-stream"

Method = Literal["GET", "PUT", "POST", "DELETE"]


@dataclass(frozen=True, slots=True)
class Call:
    """An authorized request, with its `path`, `query` and `body` parsed and validated."""

    principal: Principal
    administration: AdministrationApi
    broker: Broker
    path: Mapping[str, Any]
    query: Any
    body: Any

    @property
    def namespace(self) -> str:
        return f"{self.path['tenant']}/{self.path['namespace']}"

    @property
    def topic(self) -> str:
        """The full name of the topic in the path."""
        return topic_of(self.path)


@dataclass(frozen=True, slots=True)
class MessagingCall:
    """An authorized request below `/messaging`."""

    gateway: GatewayRequest
    query: Any
    body: Any
    is_disconnected: Callable[[], bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """One endpoint of the REST API."""

    method: Method
    path: str
    operation: ops.Operation
    summary: str
    handler: Callable[[Call], Awaitable[object]] | Callable[[MessagingCall], Awaitable[object]]
    response: Any = None
    """The type that `handler` returns. A result of None becomes status 204."""
    body: Any = None
    """The type of the request body. The body is optional if the type allows None.

    `bytes` means a raw body of any content type.
    """
    query: Any = None
    """The model of the query parameters."""
    media: str = JSON
    """The media type of the response."""
    in_use: HTTPStatus = HTTPStatus.PRECONDITION_FAILED
    """The status code for ResourceInUse."""
    bad_value: HTTPStatus = HTTPStatus.PRECONDITION_FAILED
    """The status code for an invalid value. Pulsar uses different codes for different calls."""
    subscription: Callable[[Any, Any], str] | None = None
    """A function that returns the subscription to authorize, given the query and the body."""

    @property
    def is_messaging(self) -> bool:
        """Whether the gateway serves the route, whose handler then takes a `MessagingCall`."""
        return self.path.startswith(MESSAGING)


class RouteTable:
    """The routes of one module, in the order in which they were added."""

    def __init__(self) -> None:
        self._routes: list[Route] = []

    def __iter__(self) -> Iterator[Route]:
        return iter(self._routes)

    def add[Handler: Callable[[Any], Awaitable[object]]](
        self,
        method: Method,
        path: str,
        operation: ops.Declared,
        *,
        summary: str = "",
        response: Any = None,
        scopes: Mapping[str, str] | None = None,
        **options: Any,
    ) -> Callable[[Handler], Handler]:
        """Return a decorator that adds a route to its handler. `options` are fields of `Route`.

        The request is authorized and audited as `operation`, the method that the handler calls.

        By default, `summary` is the first line of the handler's docstring, and `response` is its
        return type.

        `scopes` adds one route for each of its items, such as a tenant and the cluster. The key
        replaces `{scope}` in the summary, and the value replaces it in the path.
        """

        def register(handler: Handler) -> Handler:
            text = summary or (handler.__doc__ or "").partition("\n")[0].removesuffix(".")
            returned = response or get_annotations(handler, eval_str=True)["return"]
            for scope, prefix in (scopes or {"": ""}).items():
                route = Route(
                    method=method,
                    path=path.replace("{scope}", prefix),
                    operation=ops.operation_of(operation),
                    summary=text.replace("{scope}", scope),
                    handler=handler,
                    response=returned,
                    **options,
                )
                self._routes.append(route)
            return handler

        return register
