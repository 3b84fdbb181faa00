"""What `create_producer` and similar methods return: a coroutine that reports a forgotten
`await`."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from functools import wraps
from types import TracebackType
from typing import Any, Concatenate, Generic, NoReturn, ParamSpec, TypeVar

from magnetar.concurrency.closable import Closable
from magnetar.errors import InvalidArgument

Opened = TypeVar("Opened", bound=Closable)
Owner = TypeVar("Owner")
Parameters = ParamSpec("Parameters")


class Opening(Coroutine[Any, Any, Opened], Generic[Opened]):
    """`await` it to open the object; `async with` also closes it.

    A producer has a `send`, as every coroutine has: what Python says of that one helps nobody.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, Opened], method_name: str) -> None:
        self._coroutine = coroutine
        self._method_name = method_name
        self._opened: Opened | None = None

    def __await__(self) -> Generator[Any, Any, Opened]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> Opened:
        self._opened = await self._coroutine
        return await self._opened.__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._opened is not None
        await self._opened.__aexit__(kind, error, trace)

    def send(self, value: Any, *more: Any, **options: Any) -> Any:
        """Called by event loops, with None."""
        if value is not None or more or options:
            self._coroutine.close()
            raise InvalidArgument(self._forgotten())
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Called by event loops."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """Discard the coroutine without running it."""
        self._coroutine.close()

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("cr_", "__")):
            return getattr(self._coroutine, name)
        raise AttributeError(f"no {name!r} here: {self._forgotten()}")

    def __aiter__(self) -> NoReturn:
        raise InvalidArgument(self._forgotten())

    def _forgotten(self) -> str:
        return f"an `await` was forgotten, write `await client.{self._method_name}(...)`"


def opening(
    method: Callable[Concatenate[Owner, Parameters], Coroutine[Any, Any, Opened]],
) -> Callable[Concatenate[Owner, Parameters], Opening[Opened]]:
    """Decorates a client's method that opens something."""

    @wraps(method)
    def call(
        self: Owner, /, *args: Parameters.args, **kwargs: Parameters.kwargs
    ) -> Opening[Opened]:
        return Opening(method(self, *args, **kwargs), method.__name__)

    return call
