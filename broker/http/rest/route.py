"""What a route is, and what its handler is given."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final, Literal

from broker.administration.requests import AdministrationApi
from broker.api import Principal
from broker.broker import Broker

JSON: Final = "application/json"
TEXT: Final = "text/plain"
BYTES: Final = "application/octet-stream"


@dataclass(frozen=True, slots=True)
class Call:
    """A request whose parts are known to be good. `query` and `body` are what the route's types
    made of them."""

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
        """Its full name."""
        return f"{self.path['domain']}://{self.namespace}/{self.path['topic']}"


@dataclass(frozen=True, slots=True)
class Route:
    """One line of the API."""

    method: Literal["GET", "PUT", "POST", "DELETE"]
    path: str
    operation: str
    """What it does in terms of the administration, as `noun.verb`: what permission is asked for."""
    summary: str
    handler: Callable[[Call], Awaitable[object]]
    response: Any = None
    """The type of what `handler` returns; a result of None is answered with 204."""
    body: Any = None
    """The type that the body is read as; one that allows None may be left out."""
    query: Any = None
    """A model of the query's parameters."""
    media: str = JSON
    """The media type of the response."""
    in_use: HTTPStatus = HTTPStatus.PRECONDITION_FAILED
    """Says that something is used, and therefore not deleted."""
    bad_value: HTTPStatus = HTTPStatus.PRECONDITION_FAILED
    """Refuses a value that is not allowed; Pulsar has another status for some calls."""
    subscription: Callable[[Any, Any], str] | None = None
    """Takes the query and the body, and returns the subscription to authorize."""
