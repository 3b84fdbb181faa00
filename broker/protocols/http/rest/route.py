"""The definition of a REST route, and the call object that its handler receives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final, Literal

from broker.api.requests import Principal
from broker.protocols.http.credentials import MESSAGING
from broker.protocols.http.rest.path_parts import topic_of
from broker.service.administration.requests import AdministrationApi
from broker.service.broker import Broker
from broker.service.gateway.gateway import GatewayRequest

JSON: Final = "application/json"
TEXT: Final = "text/plain"
BYTES: Final = "application/octet-stream"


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


@dataclass(frozen=True, slots=True)
class Route:
    """One endpoint of the REST API."""

    method: Literal["GET", "PUT", "POST", "DELETE"]
    path: str
    operation: str
    """The operation to authorize, as a key of `broker.access.rules.RULES`."""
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
    is_audited: bool | None = None
    """By default, all methods but GET are. A publish is not, and a GET of password hashes is."""

    @property
    def is_messaging(self) -> bool:
        """Whether the gateway serves the route, whose handler then takes a `MessagingCall`."""
        return self.path.startswith(MESSAGING)
