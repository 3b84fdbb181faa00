"""Starts kazoo's most frequent requests at a fraction of the cost of its own methods.

Those methods normalize each path three times, and create a condition variable for each result. The
paths here are already checked, and no thread waits for a result.
"""

import threading
from collections.abc import Callable
from typing import Any, Final

from kazoo.exceptions import EXCEPTIONS
from kazoo.protocol.serialization import (
    Exists,
    GetChildren,
    GetData,
    Sync,
    int_struct,
    multiheader_struct,
    read_buffer,
    read_string,
    stat_struct,
    write_string,
)
from kazoo.protocol.states import ZnodeStat

_ALL_WATCH_TYPES: Final = 3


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


class MultiRead:
    """ZooKeeper's `multiRead` of `GetData` and `GetChildren` operations, which kazoo lacks.

    Its result is a list with a (value, stat) pair, the names, or an exception for each operation.
    """

    type = 22

    def __init__(self, operations: list[Any]) -> None:
        self._operations = operations

    def serialize(self) -> bytes:
        parts = [
            multiheader_struct.pack(operation.type, False, -1) + operation.serialize()
            for operation in self._operations
        ]
        return b"".join([*parts, multiheader_struct.pack(-1, True, -1)])

    def deserialize(self, buffer: bytes, offset: int) -> list[Any]:
        outcomes: list[Any] = []
        for _ in self._operations:
            kind, _, code = multiheader_struct.unpack_from(buffer, offset)
            offset += multiheader_struct.size
            if kind == GetData.type:
                value, offset = read_buffer(buffer, offset)
                outcomes.append((value, ZnodeStat._make(stat_struct.unpack_from(buffer, offset))))
                offset += stat_struct.size
            elif kind == GetChildren.type:
                names, offset = _read_names(buffer, offset)
                outcomes.append(names)
            else:
                outcomes.append(EXCEPTIONS[code]())
                offset += int_struct.size  # the code again
        return outcomes


def _read_names(buffer: bytes, offset: int) -> tuple[list[str], int]:
    (count,) = int_struct.unpack_from(buffer, offset)
    offset += int_struct.size
    names = []
    for _ in range(count):
        name, offset = read_string(buffer, offset)
        names.append(name)
    return names, offset


class RemoveWatches:
    """ZooKeeper's `removeWatches` for all of a session's watches on a path, which kazoo lacks."""

    type = 18

    def __init__(self, client: Any, path: str) -> None:
        self._client = client
        self.path = path

    def serialize(self) -> bytes:
        return bytes(write_string(self.path) + int_struct.pack(_ALL_WATCH_TYPES))

    def deserialize(self, buffer: bytes, offset: int) -> None:
        # This runs in kazoo's thread, before that registers the watch of any later request.
        self._client._data_watchers.pop(self.path, None)
        self._client._child_watchers.pop(self.path, None)


class KazooRequests:
    """Passes requests to a kazoo client that has no chroot."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def send(self, request: Any) -> _Result:
        self._client._call(request, result := _Result())
        return result

    def exists(self, path: str, watch: Callable[[Any], None]) -> _Result:
        return self.send(Exists(path, watch))

    def sync(self) -> _Result:
        return self.send(Sync("/"))
