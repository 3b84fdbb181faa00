"""An event loop with virtual time, on which a whole cluster runs in one thread.

Every simulated process has a `RunQueue`, whose callbacks run in the order that asyncio guarantees.
The seed decides which queue runs next, as a scheduler does for real processes. A queue can be
paused, so that its timers and callbacks run later in a burst. It can also be killed, after which
none of its code runs again, not even a `finally` block.
"""

import asyncio
import heapq
import random
import traceback
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, ContextVar, copy_context
from typing import Any

STEPS_AT_ONE_INSTANT_MAX = 200_000


class SimulationError(AssertionError):
    """The simulated program hangs or spins."""


class Deadlock(SimulationError):
    """Nothing can ever run again and the awaited task is not done."""


class Livelock(SimulationError):
    """The program spins at one instant of virtual time, or exceeds the step limit."""


class RunQueue:
    """The callbacks of one simulated process."""

    __slots__ = ("dead", "listed", "name", "paused", "ready")

    def __init__(self, name: str) -> None:
        self.name = name
        self.ready: deque[SimHandle] = deque()
        self.paused = False
        self.dead = False
        self.listed = False


RUN_QUEUE: ContextVar[RunQueue] = ContextVar("run_queue")


class SimHandle:
    """A scheduled callback, with the interface of asyncio's own handles."""

    __slots__ = ("_args", "_callback", "_context", "_when_s", "run_queue")

    def __init__(
        self,
        callback: Callable[..., object] | None,
        args: tuple[Any, ...],
        context: Context,
        run_queue: RunQueue,
        when_s: float,
    ) -> None:
        self._callback = callback
        self._args = args
        self._context = context
        self.run_queue = run_queue
        self._when_s = when_s

    def cancel(self) -> None:
        self._callback = None
        self._args = ()

    def cancelled(self) -> bool:
        return self._callback is None

    def when(self) -> float:
        return self._when_s


class SimLoop(asyncio.AbstractEventLoop):
    """Runs the queues in a seeded order, and jumps to the next timer when all are idle."""

    def __init__(self, chance: random.Random, step_limit: int = 5_000_000) -> None:
        self._chance = chance.random
        self._now_s = 0.0
        self._timers: list[tuple[float, int, SimHandle]] = []
        self._timer_count = 0
        self._runnable: list[RunQueue] = []
        self._step_limit = step_limit
        self.steps = 0
        self.world = RunQueue("world")
        self.errors: list[str] = []
        self.outside = Context()
        self.outside.run(RUN_QUEUE.set, self.world)

    # --- time -------------------------------------------------------------------------------
    def time(self) -> float:
        return self._now_s

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> SimHandle:
        if context is None:
            context = copy_context()
        run_queue = context.get(RUN_QUEUE) or self.world
        handle = SimHandle(callback, args, context, run_queue, self._now_s)
        self._enqueue(run_queue, handle)
        return handle

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> SimHandle:
        if context is None:
            context = copy_context()
        run_queue = context.get(RUN_QUEUE) or self.world
        handle = SimHandle(callback, args, context, run_queue, when)
        self._timer_count += 1
        heapq.heappush(self._timers, (when, self._timer_count, handle))
        return handle

    def call_later(  # type: ignore[override]
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> SimHandle:
        return self.call_at(self._now_s + delay, callback, *args, context=context)

    def call_in(self, context: Context, callback: Callable[..., object], *args: Any) -> None:
        """Schedule a callback in the run queue of `context`, unless that queue is dead."""
        run_queue = context[RUN_QUEUE]
        if not run_queue.dead:
            self._enqueue(run_queue, SimHandle(callback, args, context, run_queue, self._now_s))

    def after(self, delay_s: float, callback: Callable[..., object], *args: Any) -> SimHandle:
        """Set a timer that belongs to the world, so that it outlives the calling process."""
        return self.call_at(self._now_s + delay_s, callback, *args, context=self.outside)

    # --- run queues -------------------------------------------------------------------------
    def context_of(self, run_queue: RunQueue) -> Context:
        """Return a new context whose callbacks and tasks belong to `run_queue`."""
        context = Context()
        context.run(RUN_QUEUE.set, run_queue)
        return context

    def spawn(self, run_queue: RunQueue, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a task in a run queue."""
        return self.create_task(coroutine, context=self.context_of(run_queue))

    def pause(self, run_queue: RunQueue) -> None:
        run_queue.paused = True

    def resume(self, run_queue: RunQueue) -> None:
        run_queue.paused = False
        self._list(run_queue)

    def kill(self, run_queue: RunQueue) -> None:
        run_queue.dead = True
        run_queue.ready.clear()

    def _enqueue(self, run_queue: RunQueue, handle: SimHandle) -> None:
        if run_queue.dead:
            return
        run_queue.ready.append(handle)
        if not run_queue.listed and not run_queue.paused:
            run_queue.listed = True
            self._runnable.append(run_queue)

    def _list(self, run_queue: RunQueue) -> None:
        if run_queue.ready and not run_queue.listed and not run_queue.paused and not run_queue.dead:
            run_queue.listed = True
            self._runnable.append(run_queue)

    # --- running ----------------------------------------------------------------------------
    def run_until_complete(self, future: Any) -> Any:
        """Run the coroutine in the world's run queue until it is done."""
        asyncio._set_running_loop(self)
        try:
            task = (
                self.create_task(future, context=self.outside)
                if asyncio.iscoroutine(future)
                else future
            )
            self._run(task)
        finally:
            asyncio._set_running_loop(None)
        return task.result()

    def _run(self, task: asyncio.Future[Any]) -> None:
        runnable = self._runnable
        chance = self._chance
        instant_s, instant_steps = -1.0, 0
        while not task.done():
            if not runnable:
                self._advance()
                continue
            index = int(chance() * len(runnable))
            run_queue = runnable[index]
            runnable[index] = runnable[-1]
            runnable.pop()
            run_queue.listed = False
            self._run_iteration(run_queue)
            if self.steps > self._step_limit:
                raise Livelock(f"more than {self._step_limit} steps")
            if self._now_s != instant_s:
                instant_s, instant_steps = self._now_s, self.steps
            elif self.steps - instant_steps > STEPS_AT_ONE_INSTANT_MAX:
                raise Livelock(f"process {run_queue.name} spins at {self._now_s:.6f} s")

    def _run_iteration(self, run_queue: RunQueue) -> None:
        """Run one iteration of a process's loop: the callbacks that were ready at its start."""
        queue = run_queue.ready
        if run_queue.paused:
            return
        count = len(queue)
        while count and queue and not run_queue.paused:
            count -= 1
            handle = queue.popleft()
            callback = handle._callback
            if callback is not None:
                self.steps += 1
                try:
                    handle._context.run(callback, *handle._args)
                except SystemExit, KeyboardInterrupt, SimulationError:
                    raise
                except BaseException as error:
                    frames = traceback.extract_tb(error.__traceback__)[-3:]
                    way = " < ".join(f"{f.filename[-24:]}:{f.lineno}" for f in reversed(frames))
                    self.errors.append(f"{run_queue.name}: callback raised {error!r} at {way}")
        self._list(run_queue)

    def _advance(self) -> None:
        timers = self._timers
        while timers:
            when_s, _, handle = timers[0]
            if handle._callback is None or handle.run_queue.dead:
                heapq.heappop(timers)
                continue
            if when_s > self._now_s:
                if self._runnable:
                    return
                self._now_s = when_s
            heapq.heappop(timers)
            self._enqueue(handle.run_queue, handle)
        if not self._runnable:
            raise Deadlock(f"nothing left to run at {self._now_s:.6f} s")

    # --- asyncio's loop interface -----------------------------------------------------------
    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(  # type: ignore[override]
        self,
        coro: Coroutine[Any, Any, Any],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[Any]:
        task = asyncio.Task(coro, loop=self, name=name or "sim", context=context)
        task._log_destroy_pending = False  # type: ignore[attr-defined]
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        self.errors.append(f"{context.get('message')}: {error!r}")

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def _timer_handle_cancelled(self, handle: object) -> None:
        return None
