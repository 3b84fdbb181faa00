"""Base class of everything that `async with` closes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from functools import wraps
from types import TracebackType
from typing import Any, Protocol, Self, TypeVar


class _Connections(Protocol):
    @property
    def loop_is_gone(self) -> bool: ...

    def enter(self) -> None: ...


class _Connected(Protocol):
    @property
    def _connections(self) -> _Connections: ...


One = TypeVar("One", bound=_Connected)


def in_own_loop(
    close: Callable[[One], Coroutine[Any, Any, None]],
) -> Callable[[One], Coroutine[Any, Any, None]]:
    """Make `close` do nothing if the object's event loop is closed or belongs to a parent process:
    its connections no longer exist. Raises WrongEventLoop if the object belongs to another running
    loop."""

    @wraps(close)
    async def closing(self: One) -> None:
        if not self._connections.loop_is_gone:
            self._connections.enter()
            await close(self)

    return closing


class Closable(ABC):
    """An object that `async with` returns and closes at the end."""

    @abstractmethod
    async def close(self) -> None:
        """Close the object; closing it twice is fine."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()
