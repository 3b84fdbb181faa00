"""Base class of everything that `async with` closes."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from functools import wraps
from types import TracebackType
from typing import Any, Protocol, Self


class _EventLoop(Protocol):
    @property
    def is_gone(self) -> bool: ...

    def enter(self) -> None: ...


class _Connections(Protocol):
    @property
    def event_loop(self) -> _EventLoop: ...


class _Connected(Protocol):
    @property
    def _connections(self) -> _Connections: ...


def in_own_loop[One: _Connected](
    close: Callable[[One], Coroutine[Any, Any, None]],
) -> Callable[[One], Coroutine[Any, Any, None]]:
    """Decorate a `close` method so that it runs only in the event loop that owns the object.

    The decorated method does nothing if that loop is closed or was inherited through a fork,
    because no connections are left to close. If the loop is still usable, a call from a different
    loop raises WrongEventLoop.
    """

    @wraps(close)
    async def closing(self: One) -> None:
        if not self._connections.event_loop.is_gone:
            self._connections.event_loop.enter()
            await close(self)

    return closing


class Closable(ABC):
    """An asynchronous context manager that closes itself on exit."""

    @abstractmethod
    async def close(self) -> None:
        """Close the object. Closing it again has no effect."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()
