"""Starts kazoo's most frequent requests at a fraction of the cost of its own methods.

Those methods normalize each path three times, and create a condition variable for each result. The
paths here are already checked, and no thread waits for a result.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from kazoo.protocol.serialization import Exists, GetData


class _Result:
    """The part of kazoo's async result that its connection and a `KazooWindow` use."""

    __slots__ = ("_callback", "_is_set", "_lock", "exception", "value")

    def __init__(self) -> None:
        self.value: Any = None
        self.exception: BaseException | None = None
        self._callback: Callable[[_Result], None] | None = None
        self._is_set = False
        self._lock = threading.Lock()

    def set(self, value: Any) -> None:
        with self._lock:
            self.value, self._is_set = value, True
            callback, self._callback = self._callback, None
        if callback is not None:
            callback(self)

    def set_exception(self, exception: BaseException) -> None:
        self.exception = exception
        self.set(None)

    def rawlink(self, callback: Callable[[_Result], None]) -> None:
        """Call `callback` once, as soon as the result is set."""
        with self._lock:
            if not self._is_set:
                self._callback = callback
                return
        callback(self)


class KazooReads:
    """Replacements for `get_async` and `exists_async` of a kazoo client without a chroot."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def get(self, path: str) -> _Result:
        self._client._call(GetData(path, None), result := _Result())
        return result

    def exists(self, path: str, watch: Callable[[Any], None]) -> _Result:
        self._client._call(Exists(path, watch), result := _Result())
        return result
