"""What `create_producer` and similar methods return: a coroutine that reports a forgotten
`await`."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from functools import wraps
from types import TracebackType
from typing import Any, Concatenate, Generic, NoReturn, ParamSpec, TypeVar

from magnetar.concurrency.closable import Closable
from magnetar.errors import InvalidArgument

Part = TypeVar("Part", bound=Closable)
Owner = TypeVar("Owner")
Given = ParamSpec("Given")


class Opening(Coroutine[Any, Any, Part], Generic[Part]):
    """`await` it to open the object; `async with` also closes it.

    A producer has a `send`, as every coroutine has: what Python says of that one helps nobody.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, Part], made_by: str) -> None:
        self._coroutine = coroutine
        self._made_by = made_by
        self._part: Part | None = None

    def __await__(self) -> Generator[Any, Any, Part]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> Part:
        self._part = await self._coroutine
        return await self._part.__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._part is not None
        await self._part.__aexit__(kind, error, trace)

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
        return f"an `await` was forgotten, write `await client.{self._made_by}(...)`"


def opening(
    method: Callable[Concatenate[Owner, Given], Coroutine[Any, Any, Part]],
) -> Callable[Concatenate[Owner, Given], Opening[Part]]:
    """Decorates a client's method that opens something."""

    @wraps(method)
    def call(self: Owner, /, *given: Given.args, **named: Given.kwargs) -> Opening[Part]:
        return Opening(method(self, *given, **named), method.__name__)

    return call
