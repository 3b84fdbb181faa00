"""Retries an operation until it succeeds or its deadline passes."""

import logging
from collections.abc import Callable
from random import Random
from typing import Final, NoReturn

from magnetar.errors import ConnectionFailed, MagnetarError, NotSupported, OperationTimeout
from magnetar.links.backoff import Backoff
from magnetar.links.failure_texts import REMEDY
from magnetar.links.stream import LinkLost, public
from magnetar.runtime.clock import Clock

_log = logging.getLogger(__name__)

MIN_ATTEMPT_S: Final = 0.01
"""The shortest useful attempt. If less time is left, the operation's deadline counts as reached."""


class Attempts:
    """The retry state of one operation.

    `deadline_s` is on the monotonic clock, and None means no deadline. `is_first_contact` says that
    no broker has responded to this client yet.
    """

    def __init__(
        self,
        clock: Clock,
        random: Random,
        deadline_s: float | None,
        backoff: Backoff | None = None,
        *,
        is_first_contact: Callable[[], bool] = bool,
        on_failure: Callable[[MagnetarError], None] = lambda _: None,
    ) -> None:
        self._on_failure = on_failure
        self._is_first_contact = is_first_contact
        self._clock = clock
        self._backoff = backoff or Backoff(random)
        self._failure: MagnetarError | None = None
        self._logged = False
        self.deadline_s = deadline_s

    @property
    def left_s(self) -> float | None:
        """The seconds until the deadline, or None if there is no deadline."""
        return None if self.deadline_s is None else self.deadline_s - self._clock.monotonic_s()

    def limit_s(self, max_s: float) -> float:
        """Return the timeout for the next attempt, at most `max_s`."""
        left_s = self.left_s
        return max_s if left_s is None else max(min(max_s, left_s), 0.001)

    async def failed(self, failure: MagnetarError, *, again_at_once: bool = False) -> None:
        """Record a failed attempt, and wait before the next attempt.

        Raises `failure` if no time is left or a retry cannot help. If the attempt only timed out
        because the deadline was reached, the previous attempt's error is more informative and is
        raised instead.
        """
        if isinstance(failure, NotSupported):
            raise failure
        left_s = self.left_s
        if (
            left_s is not None
            and left_s < MIN_ATTEMPT_S
            and isinstance(failure, OperationTimeout)
            and self._failure is not None
        ):
            self._give_up(self._failure)
        self._failure = failure
        self._on_failure(failure)
        wait_s = 0.0 if again_at_once else self._backoff.next_s()
        if left_s is not None and left_s <= wait_s:
            self._give_up(failure)
        if again_at_once:  # there is another way, such as a relay
            _log.debug("%s; trying another broker", failure)
        elif not self._logged and isinstance(failure, ConnectionFailed | OperationTimeout):
            self._logged = True
            until = "" if left_s is None else f" for {left_s:.0f} s"
            _log.info("%s; trying again%s", failure, until)
        await self._clock.sleep(wait_s)

    def _give_up(self, failure: MagnetarError) -> NoReturn:
        """Raise the last error. That of a connection loses its frames and its causes in gRPC."""
        if isinstance(failure, LinkLost):
            raise public(failure) from None
        if isinstance(failure, OperationTimeout) and self._is_first_contact():
            raise OperationTimeout(f"{failure}{REMEDY}") from None
        raise failure
