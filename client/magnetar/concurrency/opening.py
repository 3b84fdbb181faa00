"""A coroutine wrapper that reports a forgotten `await` on `create_producer` and similar calls."""

from collections.abc import Callable, Coroutine, Generator
from functools import wraps
from types import TracebackType
from typing import Any, Concatenate, NoReturn, override

from magnetar.concurrency.closable import Closable
from magnetar.errors import InvalidArgument


class Opening[Opened: Closable](Coroutine[Any, Any, Opened]):
    """The pending result of a call such as `create_producer`.

    Use it with `await`, or with `async with`, which also closes the result.

    This wrapper reports a forgotten `await` clearly. Without it, `producer.send(...)` would call
    the coroutine's own `send` method and fail with a confusing error.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, Opened], method_name: str) -> None:
        self._coroutine = coroutine
        self._method_name = method_name
        self._opened: Opened | None = None

    @override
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

    @override
    def send(self, value: Any, *more: Any, **options: Any) -> Any:
        """Resume the coroutine.

        Raises InvalidArgument if the caller forgot `await` and meant to call `Producer.send`.
        """
        if value is not None or more or options:
            self._coroutine.close()
            raise InvalidArgument(self._forgotten())
        return self._coroutine.send(value)

    @override
    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the coroutine."""
        return self._coroutine.throw(*error)

    @override
    def close(self) -> None:
        """Discard the coroutine without running it."""
        self._coroutine.close()

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("cr_", "__")):
            return getattr(self._coroutine, name)
        raise AttributeError(
            f"cannot use {name!r} because an `await` was forgotten;"
            f" write `await client.{self._method_name}(...)`"
        )

    def __aiter__(self) -> NoReturn:
        raise InvalidArgument(self._forgotten())

    def _forgotten(self) -> str:
        return f"an `await` was forgotten; write `await client.{self._method_name}(...)`"


def opening[Owner, **Parameters, Opened: Closable](
    method: Callable[Concatenate[Owner, Parameters], Coroutine[Any, Any, Opened]],
) -> Callable[Concatenate[Owner, Parameters], Opening[Opened]]:
    """Decorate a client method so that it returns an `Opening`."""

    @wraps(method)
    def call(
        self: Owner, /, *args: Parameters.args, **kwargs: Parameters.kwargs
    ) -> Opening[Opened]:
        return Opening(method(self, *args, **kwargs), method.__name__)

    return call
