"""Lists of callbacks, called in order of registration. A failing callback does not stop later
callbacks.
"""

import asyncio
import logging
from collections.abc import Callable

from metadata.store import Cancel, KnownVersion

_log = logging.getLogger(__name__)


class Callbacks[**P]:
    """A registry of callbacks of one signature."""

    def __init__(self) -> None:
        self._callbacks: dict[int, Callable[P, None]] = {}
        self._next_key = 0

    def __len__(self) -> int:
        return len(self._callbacks)

    def add(self, callback: Callable[P, None]) -> Cancel:
        """Add a callback, and return a function that removes it.

        A callback that is added twice is called twice, and each registration is removed separately.
        """
        key = self._next_key
        self._next_key += 1
        self._callbacks[key] = callback

        def cancel() -> None:
            self._callbacks.pop(key, None)

        return cancel

    def clear(self) -> None:
        self._callbacks.clear()

    def fire(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Call every callback now. A callback that is removed before its turn is skipped."""
        for key in [*self._callbacks]:
            callback = self._callbacks.get(key)
            if callback is None:
                continue
            try:
                callback(*args, **kwargs)
            except Exception:
                _log.exception("a metadata callback failed")


class Watches:
    """The watch callbacks for each path.

    Several changes in one turn of the event loop cause one call. Use an instance from only one
    event loop.
    """

    def __init__(self) -> None:
        self._by_path: dict[str, Callbacks[[int | None]]] = {}
        self._due: dict[str, int | None] = {}

    def add(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        def call_unless_known(version: int | None) -> None:
            if known is None or version != known():
                callback()

        callbacks = self._by_path.setdefault(path, Callbacks())
        cancel_one = callbacks.add(call_unless_known)

        def cancel() -> None:
            cancel_one()
            if not callbacks and self._by_path.get(path) is callbacks:
                del self._by_path[path]

        return cancel

    def paths(self) -> list[str]:
        """Return the watched paths, in the order in which they were first watched."""
        return [*self._by_path]

    def is_watched(self, path: str) -> bool:
        return path in self._by_path

    def clear(self) -> None:
        self._by_path.clear()
        self._due.clear()

    def changed(self, path: str, version: int | None = None) -> None:
        """Schedule the callbacks that watch `path` for a later iteration of the event loop.

        If the path changes again before the callbacks run, they still run only once. If the node's
        `version` is given, the watchers that know it are skipped.
        """
        if path not in self._by_path:
            return
        if not self._due:
            asyncio.get_running_loop().call_soon(self._fire_due)
        self._due[path] = version if self._due.get(path, version) == version else None

    def all_changed(self) -> None:
        """Schedule all callbacks, because changes may have been missed while disconnected."""
        for path in self.paths():
            self.changed(path)

    def _fire_due(self) -> None:
        due, self._due = self._due, {}
        for path, version in due.items():
            callbacks = self._by_path.get(path)
            if callbacks is not None:
                callbacks.fire(version)
