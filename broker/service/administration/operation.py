"""Declares the methods that are admin operations, and authorizes their changes.

Every route, call and console action names an operation, and is authorized for it before its body is
read. A change is also authorized when it is called, unless its request has passed the same check.
So a handler, or an operation, that makes a second change needs that one's permission too. What a
handler reads in order to answer is covered by the operation that it names.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from inspect import signature
from typing import Any, Final, NamedTuple, cast

from broker.access.context import require_principal
from broker.access.operations import RULES
from broker.access.rules import Resource
from broker.api.requests import Principal
from magnetar.errors import Unauthorized


class Operation(NamedTuple):
    """The permission that a call needs, and whether the audit log gets a line for it."""

    name: str
    """A key of `broker.access.operations.RULES`. Providers and logs see it."""
    is_audited: bool = False


type Declared = Operation | Callable[..., Coroutine[Any, Any, Any]]
"""A method under `reads` or `changes`, or the `Operation` of a call that has no such method."""


def operation_of(declared: Declared) -> Operation:
    """Return what a route or a call names. Raises TypeError if that has no rule."""
    found = getattr(declared, "operation", declared)
    if not isinstance(found, Operation) or found.name not in RULES:
        raise TypeError(
            f"{declared!r} is no operation; name a method that has @reads or @changes, with a"
            " permission from broker.access.operations"
        )
    return found


def reads[Method: Callable[..., Coroutine[Any, Any, Any]]](
    name: str, *, is_audited: bool = False
) -> Callable[[Method], Method]:
    """Declare a method that changes nothing."""

    def declare(method: Method) -> Method:
        @wraps(method)
        async def read(*args: Any, **kwargs: Any) -> Any:
            return await method(*args, **kwargs)

        return cast(Method, _declared(read, Operation(name, is_audited)))

    return declare


def changes[Method: Callable[..., Coroutine[Any, Any, Any]]](
    name: str, *, on: Callable[..., Resource] = Resource.named, is_audited: bool = True
) -> Callable[[Method], Method]:
    """Declare a method that makes a change, and authorize each call of it.

    `on` returns the resource. It gets those arguments of the call that it has parameters for, which
    by default are `tenant`, `namespace`, `topic` and `subscription`.
    """

    def declare(method: Method) -> Method:
        parameters, wanted = signature(method), signature(on).parameters.keys()

        @wraps(method)
        async def change(*args: Any, **kwargs: Any) -> Any:
            given = parameters.bind(*args, **kwargs).arguments
            await require(change, on(**{one: given[one] for one in wanted & given.keys()}))
            return await method(*args, **kwargs)

        return cast(Method, _declared(change, Operation(name, is_audited)))

    return declare


def _declared(wrapper: Any, operation: Operation) -> object:
    wrapper.operation = operation_of(operation)
    return wrapper


class Checks:
    """The checks that one request has passed."""

    def __init__(
        self, principal: Principal, permit: Callable[[Principal, str, Resource], Awaitable[None]]
    ) -> None:
        self.principal = principal
        self.is_open = False
        self._permit = permit
        self._passed: set[tuple[str, ...]] = set()

    async def require(self, declared: Declared, on: Resource) -> None:
        """Raise Unauthorized unless the request's principal may do the operation."""
        name = operation_of(declared).name
        # The other fields only choose one of Kafka's ACLs or RabbitMQ's patterns.
        key = name, on.tenant, on.namespace, on.topic, on.subscription, on.routing_name
        if key not in self._passed:
            await self._permit(self.principal, name, on)
            self._passed.add(key)

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Authorize the changes of the block. A task that outlives it is the broker's own."""
        token, self.is_open = _current.set(self), True
        try:
            yield
        finally:
            self.is_open = False
            _current.reset(token)


_current: Final[ContextVar[Checks | None]] = ContextVar("checks", default=None)


async def require(declared: Declared, on: Resource) -> None:
    """Authorize a change of the current request. The broker's own work needs no permission.

    What makes several changes calls this for each before it makes the first. They are then allowed
    even if the first one takes the caller's login or rights away.
    """
    checks = _current.get()
    if checks is not None and checks.is_open and require_principal() is checks.principal:
        await checks.require(declared, on)


def require_request() -> None:
    """Raise Unauthorized outside a request, where no change would be authorized."""
    if (checks := _current.get()) is None or not checks.is_open:
        raise Unauthorized(
            "the administrative call has no principal; make it inside `Administration.request`"
        )
