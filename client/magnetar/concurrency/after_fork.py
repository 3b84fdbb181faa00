"""Makes gRPC work in forked processes.

gRPC's native library needs its background threads. A forked child does not have these threads, so
the inherited library would block forever. If the parent had connections, the child loads a fresh
instance of the library from a copy of its file. The child never uses or frees the inherited gRPC
objects.

gRPC's own fork handlers are not used. They are designed for its blocking API, and sometimes crash a
child that uses the asynchronous API.
"""

import gc
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from importlib.util import spec_from_file_location
from itertools import count
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from magnetar.errors import NotSupported

_LIBRARY: Final = "grpc._cython.cygrpc"
_HANDLERS: Final = "GRPC_ENABLE_FORK_SUPPORT"
"""The environment variable that enables gRPC's fork handlers. gRPC reads it only once."""


@contextmanager
def _without_handlers() -> Iterator[None]:
    """Disable gRPC's fork handlers inside this block, unless GRPC_ENABLE_FORK_SUPPORT is set."""
    if _HANDLERS in os.environ:
        yield
        return
    os.environ[_HANDLERS] = "0"
    try:
        yield
    finally:
        del os.environ[_HANDLERS]


def _read_settings() -> None:
    """Make gRPC's native library read the environment now.

    Some versions read it on import, and others when they first start. A completion queue starts
    the library. Freeing it stops the library again, so no thread is left.
    """
    if library := sys.modules.get(_LIBRARY):
        library.CompletionQueue()


_was_imported = "grpc" in sys.modules
with _without_handlers():
    import grpc as grpc

    if not _was_imported:
        _read_settings()

_FILE: Final[str] = getattr(sys.modules.get(_LIBRARY), "__file__", None) or ""

_used = _stale = False
_users: WeakSet[object] = WeakSet()
_inherited: list[Any] = []
_copies = count(1)
"""Numbers the copies of the library that this process and its ancestors have loaded."""
_paused_collections: list[bool] = []
"""For each fork in progress, whether it has disabled the garbage collector."""


def use_grpc(user: object) -> None:
    """Prepare gRPC for use in this process. Call this before creating a gRPC channel.

    `user` is the object that will own the channel. A forked child cannot use its parent's gRPC
    library, so it may have to load a fresh copy. Raises NotSupported if that fails.
    """
    global _used, _stale
    if _stale:
        try:
            again = _loaded_again()
        except (ImportError, OSError) as error:
            raise NotSupported(
                f"cannot reload gRPC in a process that was forked with open connections ({error});"
                " fork before the first connection, or start processes with `spawn`"
            ) from error
        _replace(grpc, again)
        _stale = False
    _used = True
    _users.add(user)


def _replace(inherited: object, again: object) -> None:
    for name, module in list(sys.modules.items()):
        if name.startswith("magnetar.") and vars(module).get("grpc") is inherited:
            vars(module)["grpc"] = again


def keep(*things: object) -> None:
    """Keep objects inherited from the parent process alive forever in a forked child.

    Freeing them is unsafe. They share file descriptors with the parent, or their finalizers would
    wait for threads that do not exist in the child.
    """
    _inherited.extend(things)


def _pause_collection() -> None:
    """Keep other modules' fork handlers from freeing gRPC's objects before `_begin_child` runs."""
    pauses = _used and gc.isenabled()
    if pauses:
        gc.disable()
    _paused_collections.append(pauses)


def _resume_collection() -> None:
    if _paused_collections and _paused_collections.pop():
        gc.enable()


def _begin_child() -> None:
    global _used, _stale
    if _used:
        _used, _stale = False, True
        keep(grpc, *_users, _inherited)  # the list too, or it is freed at exit
        _users.clear()
        gc.freeze()  # uncollected garbage may hold channels too
    while _paused_collections:
        _resume_collection()


def _loaded_again() -> Any:
    """Import and return a second copy of gRPC. Later imports of `grpc` still get the first copy."""
    ours = {name: module for name, module in sys.modules.items() if _is_grpc(name)}
    for name in ours:
        del sys.modules[name]
    with _copied(_FILE) as path:
        finder = _Finder(path)
        sys.meta_path.insert(0, finder)
        try:
            with _without_handlers():
                import grpc as again

                _read_settings()
        finally:
            sys.meta_path.remove(finder)
            for name in list(filter(_is_grpc, sys.modules)):
                del sys.modules[name]
            sys.modules.update(ours)
    return again


def _is_grpc(name: str) -> bool:
    return name.partition(".")[0] == "grpc"


class _Finder:
    """An import finder that loads gRPC's native library from a copy of its file.

    The operating system loads each file only once per process, so a second instance of the library
    needs a second file.
    """

    def __init__(self, path: str) -> None:
        self._path = path

    def find_spec(
        self, name: str, _path: object = None, _target: object = None
    ) -> ModuleSpec | None:
        if name != _LIBRARY:
            return None
        return spec_from_file_location(
            name, self._path, loader=ExtensionFileLoader(name, self._path)
        )


@contextmanager
def _copied(file: str) -> Iterator[str]:
    """Yield the path of a temporary copy of the file.

    The copy is in memory if possible, because temporary folders may forbid execution.
    """
    content = Path(file).read_bytes()
    if not hasattr(os, "memfd_create"):
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, Path(file).name)
            path.write_bytes(content)
            yield str(path)
        return
    descriptor = os.memfd_create("grpc")
    try:
        # `dlopen` knows a loaded library by its name, and an ancestor may have had this descriptor.
        name = f"/proc/self/fd/{'./' * next(_copies)}{descriptor}"
        Path(name).write_bytes(content)
        yield name
    finally:
        os.close(descriptor)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_pause_collection, after_in_parent=_resume_collection, after_in_child=_begin_child
    )
