"""Authorizes open connections and streams again when credentials expire or grants change."""

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from broker.access.control import AccessControl
from broker.access.rules import Resource
from broker.api.connection import RevocableSession
from broker.api.requests import CredentialsEnded, NotPermitted, Principal
from magnetar.errors import MagnetarError, Unauthorized
from magnetar.runtime.clock import Clock, yield_to_loop

CHECK_INTERVAL_S: Final = 1.0
BATCH_SIZE: Final = 500
"""Number of sessions to check before yielding to the event loop."""
FORGET_BATCH_SIZE: Final = 5_000
MAX_CONCURRENT_CHECKS: Final = 8
"""Limits concurrent rechecks of credentials, so that providers have capacity for new clients."""


_log = logging.getLogger(__name__)


class _Authorization(NamedTuple):
    principal: Principal
    operation: str
    resource: Resource
    session: RevocableSession
    only_denials: bool


class Ending:
    """A `RevocableSession` that calls a function when it is ended."""

    def __init__(self, end: Callable[[MagnetarError], None]) -> None:
        self._end: Callable[[MagnetarError], None] | None = end
        self.closed = False

    def end(self, error: MagnetarError) -> None:
        """End the session by passing `error` to the callback, unless the session is closed."""
        if not self.closed and (end := self._end) is not None:
            self.close()
            end(error)

    def close(self) -> None:
        """Close the session without the callback, and release what that refers to."""
        self.closed = True
        self._end = None


class Reauthorizer:
    """Tracks a broker's open sessions, and ends each session that is no longer authorized.

    It rechecks nothing while access control is off.
    """

    def __init__(self, access: AccessControl, clock: Clock) -> None:
        self._access = access
        self._clock = clock
        self._open: list[_Authorization] = []
        self._new: list[_Authorization] = []
        """The newly opened sessions, which will be authorized once more.

        The second check catches a grant that was revoked while the session was opening.
        """
        self._changed = False
        self._next_end_ms = math.inf
        """No credentials of an open session expire before this time."""
        self._prune_at = BATCH_SIZE
        """The length of `_open` at which its closed sessions are removed."""
        self._forget_from = 0
        access.on_change(self._mark_changed)

    def add(
        self,
        principal: Principal,
        operation: str,
        resource: Resource,
        session: RevocableSession,
        *,
        only_denials: bool = False,
    ) -> None:
        """Track an authorized session until it is closed. It also ends with its connection.

        With `only_denials`, it needs no permission, and ends when an ACL denies the operation.
        """
        if principal.connection is not None:
            principal.connection.add_session(resource.tenant, session)
        if self._access.on and not principal.is_broker:
            self._new.append(_Authorization(principal, operation, resource, session, only_denials))
            if principal.login is not None:
                principal.login.on_end.append(session.end)
                principal.login.on_renewed = self._note_end

    async def during[Result](
        self,
        principal: Principal,
        operation: str,
        resource: Resource,
        work: Coroutine[Any, Any, Result],
    ) -> Result:
        """Run `work` and return its result.

        If the principal loses its authorization or its connection meanwhile, cancel `work` and
        raise the reason.
        """
        if principal.connection is None and (not self._access.on or principal.is_broker):
            return await work
        task = asyncio.current_task()
        assert task is not None
        reasons: list[MagnetarError] = []

        def end(task: asyncio.Task[Any], reason: MagnetarError) -> None:
            reasons.append(reason)
            task.cancel()

        ending, cancelling = Ending(partial(end, task)), task.cancelling()
        try:
            self.add(principal, operation, resource, ending)
            if not reasons:
                return await work
            work.close()
        except asyncio.CancelledError:
            if not reasons or task.cancelling() > cancelling + 1:
                raise
        finally:
            ending.close()
            if reasons:
                task.uncancel()
            del task  # the traceback of its error has this frame
        raise reasons.pop()

    async def run(self) -> None:
        """Call `reauthorize` periodically until cancelled."""
        while True:
            await self._clock.sleep(CHECK_INTERVAL_S)
            await self.reauthorize()
            self._forget_closed()

    def _forget_closed(self) -> None:
        """Drop the closed sessions in the next part of `_open`. Each keeps its topic in memory."""
        first = self._forget_from
        part = slice(first, first + FORGET_BATCH_SIZE)
        kept = [tracked for tracked in self._open[part] if not tracked.session.closed]
        self._forget_from = first + len(kept) if part.stop < len(self._open) else 0
        self._open[part] = kept

    async def reauthenticate(self, interval_s: float) -> None:
        """Recheck the credentials of open sessions periodically until cancelled.

        This runs in its own task, so that a slow provider does not delay revocations.
        """
        while True:
            await self._clock.sleep(interval_s)
            self._mark_changed()  # so that log mode keeps listing streams that stay open
            waiting = iter([*self._open])
            await asyncio.gather(
                *(self._end_changed(waiting) for _ in range(MAX_CONCURRENT_CHECKS))
            )

    async def _end_changed(self, authorizations: Iterator[_Authorization]) -> None:
        for one in authorizations:
            checked = one.principal.current
            if await self._access.has_changed(checked):
                self._credentials_ended(
                    one,
                    checked,
                    f"the credentials or roles of {checked.role} changed; connect again",
                )
            await yield_to_loop()

    async def reauthorize(self) -> None:
        """End the sessions that are no longer authorized. Idle sessions cost nothing."""
        new, self._new = self._new, []
        first_new = len(self._open)
        self._open += new
        changed, self._changed = self._changed, False
        now_ms = self._clock.wall_ms()
        visits_all = changed or self._next_end_ms <= now_ms or len(self._open) >= self._prune_at
        if visits_all:
            self._next_end_ms = math.inf
        first = 0 if visits_all else first_new
        for number, one in enumerate(self._open[first:], first):
            ends_ms = one.principal.current.ends_ms
            due = changed or number >= first_new or (ends_ms is not None and ends_ms <= now_ms)
            if due and not one.session.closed:
                await self._check(one)
            if not one.session.closed:
                self._note_end(one.principal.current)
            if number % BATCH_SIZE == BATCH_SIZE - 1:
                await yield_to_loop()
        if visits_all:
            self._open = [one for one in self._open if not one.session.closed]
            self._prune_at = 2 * len(self._open) + BATCH_SIZE

    def _note_end(self, principal: Principal) -> None:
        if principal.ends_ms is not None and principal.ends_ms < self._next_end_ms:
            self._next_end_ms = principal.ends_ms

    async def _check(self, one: _Authorization) -> None:
        checked = one.principal.current
        check = self._access.check_not_denied if one.only_denials else self._access.check
        try:
            await check(checked, one.operation, one.resource)
        except NotPermitted as error:
            one.session.end(error)
        except Unauthorized as error:
            self._credentials_ended(one, checked, str(error))
        except MagnetarError as error:  # the permissions cannot be read now
            self._changed = True
            _log.info(
                "cannot reauthorize %s for %s, will retry: %s",
                one.operation,
                one.principal.role,
                error,
            )

    def _credentials_ended(self, one: _Authorization, checked: Principal, reason: str) -> None:
        if checked is not one.principal.current:  # renewed during the check
            self._changed = True
        elif not one.session.closed:
            (one.principal.login or one.session).end(CredentialsEnded(reason))

    def _mark_changed(self) -> None:
        self._changed = True
