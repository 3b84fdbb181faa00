"""A run: the handler calls that one task, or one thread, makes one after the other.

A task and a round trip to a thread cost more than a quick handler, so a run goes on to further
messages for `RUN_S`. It takes each only when it calls the handler. Until then the message is in the
consumer's queue, where another run can take it and from where it can go back to the broker.
"""

import asyncio
import sys
import threading
import traceback
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, ContextVar
from types import AsyncGeneratorType, CoroutineType, GeneratorType, coroutine
from typing import Any, Final, override

from magnetar.message import Message

RUN_S: Final = 0.002
"""A run begins no call after this time, so that the event loop can do its other work."""
UNFINISHED: Final = (CoroutineType, GeneratorType, AsyncGeneratorType)
"""Results of a handler whose code has yet to run."""

CALL: ContextVar[tuple[Run, int] | None] = ContextVar("magnetar handler call", default=None)
"""The current call's run and number. Tasks and threads that the handler starts inherit it."""

type HandledCall = tuple[Message, object, float]
"""The message, result and duration of a call that has succeeded in a thread."""


class ThreadHandler(ABC):
    """A handler that calls a function in a thread, and goes on with `Run.advance_in_thread`."""

    @abstractmethod
    async def __call__(self, argument: Any) -> object: ...


class Run:
    """The state of a run, and of its current call."""

    task: asyncio.Task[None]
    ends_s: float
    _needs_no_wait: Callable[[object], bool]

    def __init__(self, message: Message, context: Context, now_s: Callable[[], float]) -> None:
        self._base_context = context
        self._now_s = now_s
        self.calls = 0
        self.begin(message, now_s())
        self.batch: list[Message] | None = None
        """All messages of the call, if the handler takes a list."""
        self.work: Coroutine[Any, Any, object] | None = None
        """The coroutine of the call, or None until the task has started."""
        self.thread_id: int | None = None
        """Set while the call is in a thread."""
        self.watchdog: asyncio.TimerHandle | None = None
        self.is_skipped = False
        """Whether the message goes back to the broker without a call."""
        self.is_settled = False
        self.is_interrupted = False
        """Whether the call was cancelled because the listener is stopping."""
        self.is_in_call = False
        self.timed_out_after_s: float | None = None
        """The time limit, if the call was cancelled for exceeding it."""
        self.is_stuck = False
        self._lock = threading.Lock()
        self._offered: deque[Message] | None = None
        self._handled: list[HandledCall] = []

    @override
    def __str__(self) -> str:
        first, others = self.messages[0].message_id, len(self.messages) - 1
        return f"{first} and {others} more messages" if others else str(first)

    @property
    def messages(self) -> list[Message]:
        return self.batch or [self.message]

    def start(self) -> None:
        """Begin to count the time, now that the task runs."""
        self.began_s = self._now_s()
        self.ends_s = self.began_s + RUN_S

    def stop_watching(self) -> None:
        if self.watchdog is not None:
            self.watchdog.cancel()

    def begin(self, message: Message, now_s: float) -> None:
        """Go on to the next call, which gets its own context variables."""
        self.message, self.began_s = message, now_s
        self.calls += 1
        self.context = self._base_context.copy()
        self.context.run(CALL.set, (self, self.calls))

    def open_offer(self, offered: deque[Message], needs_no_wait: Callable[[object], bool]) -> None:
        """Let the run's thread take further messages from a consumer's `Offer`."""
        self._offered, self._needs_no_wait = offered, needs_no_wait

    def advance_in_thread(self, result: object) -> bool:
        """Record that the call has succeeded and begin the next, or return False to do neither."""
        with self._lock:
            now_s = self._now_s()
            if self._offered is None or now_s >= self.ends_s or not self._needs_no_wait(result):
                return False
            try:
                message = self._offered.popleft()
            except IndexError:
                return False
            self._handled.append((self.message, result, now_s - self.began_s))
            self.begin(message, now_s)
            return True

    def close_offer(self) -> list[HandledCall]:
        """Keep the thread at its current call, and return its earlier ones."""
        with self._lock:
            handled, self._handled, self._offered = self._handled, [], None
        return handled

    def stack(self) -> str:
        """Return where the call is now, in the form of a traceback."""
        if (frame := sys._current_frames().get(self.thread_id or 0)) is not None:
            return "".join(traceback.format_stack(frame)).rstrip()
        frames = []
        awaited: Any = self.work
        while frame := getattr(awaited, "cr_frame", None) or getattr(awaited, "gi_frame", None):
            frames.append((frame, frame.f_lineno))
            if frame.f_code is in_context.__code__:
                awaited = frame.f_locals["work"]
            else:
                awaited = getattr(awaited, "cr_await", None) or getattr(
                    awaited, "gi_yieldfrom", None
                )
        return "".join(traceback.StackSummary.extract(frames).format()).rstrip()


@coroutine
def in_context(
    context: Context, work: Coroutine[Any, Any, object], on_wait: Callable[[], None] | None = None
) -> Generator[Any, Any, object]:
    """Await a coroutine in the current task, but with other context variables.

    `on_wait` is called whenever the coroutine lets the event loop run.
    """
    step: Callable[[Any], object] = work.send
    argument: object = None
    while True:
        try:
            awaited = context.run(step, argument)
        except StopIteration as end:
            return end.value
        if on_wait is not None:
            on_wait()
        try:
            step, argument = work.send, (yield awaited)
        except BaseException as error:
            step, argument = work.throw, error
