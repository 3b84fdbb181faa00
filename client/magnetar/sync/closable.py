"""The base class of blocking objects that support `with`."""

from abc import ABC, abstractmethod
from typing import Self

from magnetar.sync.loop_thread import Blocking


class Closable(Blocking, ABC):
    """A context manager that closes itself at the end of the `with` block."""

    @abstractmethod
    def close(self) -> None:
        """Close the object. It is safe to call this twice."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
