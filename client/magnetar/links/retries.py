"""The timeouts, backoff and credential retries of a client's operations."""

import math
from collections.abc import Awaitable, Callable
from random import Random

from magnetar.errors import (
    NotOwner,
    OperationTimeout,
    Unauthorized,
)
from magnetar.links.attempts import Attempts
from magnetar.links.backoff import Backoff
from magnetar.links.connection_settings import ConnectionSettings
from magnetar.links.credential_retries import CredentialRetries, discard_if_refused
from magnetar.links.silence_timeout import SilenceTimeout
from magnetar.links.stream import (
    LinkLost,
)
from magnetar.runtime.clock import Clock

MAX_LOAD_WAIT_S = 30.0
"""The timeout for opening a stream at a broker that has said that it is loading the topic."""


class OperationRetries:
    """Creates the retry state of each operation, and remembers the client's last failure.

    `is_first_contact` returns whether no broker has responded to this client yet.
    """

    def __init__(
        self,
        settings: ConnectionSettings,
        clock: Clock,
        random: Random,
        *,
        is_first_contact: Callable[[], bool],
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._random = random
        self._is_first_contact = is_first_contact
        self.was_accepted = False
        """Whether a broker has ever accepted this client's credentials."""
        self._last_failure = -math.inf, ""

    def backoff(self) -> Backoff:
        """Return a new backoff for attempts to reach a broker."""
        return Backoff(self._random, self._settings.first_backoff_s, self._settings.max_backoff_s)

    def credential_retries(self) -> CredentialRetries:
        """Return a new `CredentialRetries`, for use by one operation or one topic watch."""
        return CredentialRetries(
            self._settings.authentication, self._clock, self._settings.operation_timeout_s
        )

    def attempts_for(self, seconds: float | None = None) -> Attempts:
        """Return the retry state for a new operation.

        `seconds` is the time until the operation's deadline, and defaults to the operation timeout.
        """
        if seconds is None:
            seconds = self._settings.operation_timeout_s
        return self.attempts_until(self._clock.monotonic_s() + seconds)

    def attempts_until(self, deadline_s: float | None) -> Attempts:
        """Return the retry state for a new operation with a deadline on the monotonic clock."""
        return Attempts(
            self._clock,
            self._random,
            deadline_s,
            self.backoff(),
            is_first_contact=self._is_first_contact,
            on_failure=self._note_failure,
        )

    def attempt_timeout(
        self, attempts: Attempts, frames: Callable[[], int] = int
    ) -> SilenceTimeout:
        """Return the timeout of one attempt. `frames` counts the frames that the broker sent."""
        silence_s = self._settings.attempt_timeout_s
        longest_s = max(silence_s, self._settings.operation_timeout_s, MAX_LOAD_WAIT_S)
        return SilenceTimeout(
            silence_s=silence_s, limit_s=attempts.limit_s(longest_s), frames=frames
        )

    async def with_valid_credentials[Result](
        self, operation: Callable[[], Awaitable[Result]], deadline_s: float | None = None
    ) -> Result:
        """Run the operation, and retry it for a while if the credentials are expired or
        unavailable.

        The retries give the application time to renew the credentials. If no broker has ever
        accepted this client's credentials, the error is raised at once. In any case, a cached token
        that is refused is replaced once.
        """
        retries, backoff = self.credential_retries(), self.backoff()
        refusal: Exception | None = None
        while True:
            left_s = math.inf if deadline_s is None else deadline_s - self._clock.monotonic_s()
            try:
                return await operation()
            except Exception as error:
                cut_short = left_s < self._settings.attempt_timeout_s
                if refusal is not None and cut_short and isinstance(error, OperationTimeout):
                    raise refusal from error
                refusal = error
                self._note_failure(error)
                pause_s = backoff.next_s()
                in_time = deadline_s is None or self._clock.monotonic_s() + pause_s < deadline_s
                may_retry = retries.replace_token(error) or (
                    self.was_accepted and in_time and retries.allow(error)
                )
                if not (may_retry and in_time):
                    raise
            await self._clock.sleep(pause_s)

    def _note_failure(self, failure: Exception) -> None:
        if isinstance(failure, NotOwner):  # perhaps because a fallback site has refused the token
            discard_if_refused(self._settings.authentication, failure.__cause__)
        if isinstance(failure, LinkLost | OperationTimeout | Unauthorized):
            self._last_failure = self._clock.monotonic_s(), str(failure)

    def failure_since(self, time_s: float) -> str:
        """Return why a broker could last not be reached after that time, or "".

        It shows why an operation waits, long before that gives up.
        """
        failed_s, reason = self._last_failure
        return reason if failed_s >= time_s else ""
