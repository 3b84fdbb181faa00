"""Sends copies of messages to queues until they are stored, for a broker that has no publisher.

Each queue has its own backlog of copies, so one that refuses them does not hold up the others.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from broker.features.queues.context import QueueContext, future_of
from broker.features.queues.routing.message import Message
from broker.features.queues.routing.values import Queue
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import BacklogQuotaExceeded, MagnetarError, MessageTooLarge
from serverlib.runtime.cycles import free_when_unused
from serverlib.runtime.log_throttle import LogThrottle

ROUND_BYTES: Final = 1 << 20
MAX_WAITING_BYTES: Final = 16 << 20
"""With this much in the backlogs, no more messages are routed."""
RETRY_S: Final = 1.0
_NO_ROOM: Final = (BacklogQuotaExceeded, MessageTooLarge)


_log = logging.getLogger(__name__)
_drops = LogThrottle()


class _Copy(NamedTuple):
    message: Message
    on_stored: Callable[[], None]
    may_drop: bool


class _Target(NamedTuple):
    queue: Queue
    is_oversized: bool = False
    """Copies that are too large wait apart from the others, until the policy is raised."""


@dataclass(slots=True)
class _Backlog:
    task: asyncio.Task[None]
    copies: deque[_Copy] = field(default_factory=deque)


class QueueBacklogs:
    """The copies that wait for the queues of one namespace. `subject` names them in the log."""

    def __init__(self, context: QueueContext, namespace: str, subject: str) -> None:
        self._clock = context.clock
        self._owners = context.owners
        self._namespace = namespace
        self._subject = subject
        self._backlogs: dict[_Target, _Backlog] = {}
        self._waiting_bytes = 0
        self.changed = Waiters()
        """The tasks that wait until copies are stored, or until there is a `problem`."""
        self._problems: dict[_Target | None, str] = {}

    def __bool__(self) -> bool:
        return bool(self._backlogs)

    @property
    def problem(self) -> str | None:
        """The error for which copies are waiting, or None."""
        return next(iter(self._problems.values()), None)

    @property
    def refusing_queue(self) -> str | None:
        """The name of the queue from which `problem` has come, if any."""
        target = next(iter(self._problems), None)
        return None if target is None else target.queue.name

    def close(self) -> None:
        """Stop sending. No callback is called any more."""
        for backlog in self._backlogs.values():
            backlog.task.cancel()
        free_when_unused(self, *(backlog.task for backlog in self._backlogs.values()))

    async def until_room(self) -> None:
        """Wait until the backlogs are below `MAX_WAITING_BYTES`."""
        while self._waiting_bytes >= MAX_WAITING_BYTES:
            await self.changed.wait()

    async def retry[Result](self, attempt: Callable[[], Awaitable[Result]]) -> Result:
        """Repeat a step that prepares copies until it succeeds. Its error is the `problem`."""
        while True:
            try:
                result = await attempt()
            except MagnetarError as error:
                await self._wait_after(error, None)
            else:
                self._problems.pop(None, None)
                return result

    def add(
        self, queue: Queue, message: Message, on_stored: Callable[[], None], may_drop: bool = False
    ) -> None:
        """Queue a copy. If it `may_drop`, it counts as stored when the queue has no room."""
        self._waiting_bytes += message.size_bytes
        self._backlog(_Target(queue)).append(_Copy(message, on_stored, may_drop))

    def _backlog(self, target: _Target) -> deque[_Copy]:
        if target not in self._backlogs:
            task = asyncio.create_task(self._send(target), name="copies for a queue")
            self._backlogs[target] = _Backlog(task)
        return self._backlogs[target].copies

    async def _send(self, target: _Target) -> None:
        copies = self._backlogs[target].copies
        append = partial(self._owners.append, self._namespace, target.queue)
        while copies:
            sent, size_bytes = [], 0
            while copies and size_bytes < ROUND_BYTES:
                sent.append(copy := copies.popleft())
                size_bytes += copy.message.size_bytes
            errors = await asyncio.gather(*(future_of(partial(append, x.message)) for x in sent))
            refused, refusal = [], None
            for copy, error in zip(sent, errors, strict=True):
                if error is None or (copy.may_drop and isinstance(error, _NO_ROOM)):
                    if error is not None and _drops.should_log(self._subject):
                        _log.warning(
                            "%s miss the queue %r: %s", self._subject, target.queue.name, error
                        )
                    self._waiting_bytes -= copy.message.size_bytes
                    copy.on_stored()
                elif isinstance(error, MessageTooLarge) and not target.is_oversized:
                    self._backlog(_Target(target.queue, is_oversized=True)).append(copy)
                else:
                    refused.append(copy)
                    refusal = error
            copies.extendleft(reversed(refused))
            self.changed.wake()
            if refusal is None:
                self._problems.pop(target, None)
            else:
                await self._wait_after(refusal, target)
        del self._backlogs[target]

    async def _wait_after(self, error: MagnetarError, target: _Target | None) -> None:
        if target not in self._problems:
            _log.warning("%s have to wait: %s", self._subject, error)
        self._problems[target] = str(error)
        self.changed.wake()
        await self._clock.sleep(RETRY_S)
