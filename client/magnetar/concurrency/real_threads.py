"""Operating-system threads, even if gevent has replaced threads with greenlets.

After `monkey.patch_all()`, a new thread is a greenlet. A greenlet that runs an event loop or waits
for gRPC would block all other greenlets. The SDK therefore starts its threads with the original,
unpatched functions. A greenlet that calls the SDK yields to other greenlets while it waits.
"""

import asyncio
import logging
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from types import ModuleType
from typing import Any

_log = logging.getLogger(__name__)


def under_gevent() -> bool:
    """Return whether gevent has patched the standard library."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.saved)


class _RealThread:
    """A daemon thread with the subset of `threading.Thread` that gRPC and this module use."""

    def __init__(
        self, target: Callable[[], object], name: str | None = None, daemon: bool | None = None
    ) -> None:
        monkey = import_module("gevent.monkey")
        self._target = target
        self._begin = monkey.get_original("_thread", "start_new_thread")
        self._running = monkey.get_original("_thread", "allocate_lock")()

    def start(self) -> None:
        self._running.acquire()
        self._begin(self._run, ())

    def _run(self) -> None:
        try:
            self._target()
        except Exception:
            _log.exception("a thread failed")
        finally:
            self._running.release()

    def join(self, timeout: float | None = None) -> None:
        if self._running.acquire(timeout=-1 if timeout is None else timeout):
            self._running.release()


def thread(target: Callable[[], object], name: str) -> threading.Thread | _RealThread:
    """Create an operating-system daemon thread, without starting it."""
    kind = _RealThread if under_gevent() else threading.Thread
    return kind(target=target, name=name, daemon=True)


def in_thread[Result](work: Callable[[], Result], name: str) -> asyncio.Future[Result]:
    """Run a blocking function in a new thread, and return a future for its result.

    Unlike an executor's thread, this thread does not delay the program's exit. The future need not
    be awaited.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[Result] = loop.create_future()
    future.add_done_callback(lambda done: done.cancelled() or done.exception())

    def finish(settle: Callable[[Any], None], outcome: object) -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(lambda: None if future.done() else settle(outcome))

    def run() -> None:
        try:
            finish(future.set_result, work())
        except Exception as error:
            finish(future.set_exception, error)

    thread(run, name).start()
    return future


@contextmanager
def for_grpc(grpc: ModuleType) -> Iterator[None]:
    """Make gRPC start operating-system threads instead of gevent greenlets inside this block.

    Create gRPC channels inside the block, because the first channel starts gRPC's background
    thread.
    """
    library = getattr(grpc, "_cygrpc", None)
    if library is None or not under_gevent():
        yield
        return
    real = ModuleType("threading")
    vars(real).update(vars(threading), Thread=_RealThread)
    patched, library.threading = library.threading, real
    try:
        yield
    finally:
        library.threading = patched


def wait_in_greenlet[Result](
    loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, Result]
) -> Result:
    """Run a coroutine in another thread's loop, and wait without blocking other greenlets."""
    hub = import_module("gevent").get_hub()
    done = hub.loop.async_()
    tasks: list[asyncio.Task[Result]] = []

    def begin() -> None:
        tasks.append(loop.create_task(work))
        tasks[0].add_done_callback(lambda _: done.send())

    loop.call_soon_threadsafe(begin)
    try:
        hub.wait(done)
    except BaseException:  # a gevent.Timeout, or the greenlet is killed
        loop.call_soon_threadsafe(lambda: tasks[0].cancel())
        raise
    done.close()
    return tasks[0].result()
