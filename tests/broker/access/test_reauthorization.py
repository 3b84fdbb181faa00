"""Open sessions are visited only when something can have changed."""

from __future__ import annotations

from types import SimpleNamespace

from broker.access.reauthorization import BATCH_SIZE, Ending, Reauthorizer
from broker.access.rules import Resource
from broker.api.requests import Login, Principal
from magnetar.errors import Unauthorized


class Sessions:
    """The clock and the access control of a `Reauthorizer`."""

    on, now_ms = True, 0

    def __init__(self) -> None:
        self.reauthorizer = Reauthorizer(self, self)

    def on_change(self, _callback) -> None:
        pass

    def wall_ms(self) -> int:
        return self.now_ms

    async def check(self, principal, _operation, _resource) -> None:
        if principal.ends_ms is not None and principal.ends_ms <= self.now_ms:
            raise Unauthorized("expired")

    def open(self, session, ends_ms=None) -> Login:
        login = Login(Principal("peer", "role", ends_ms))
        self.reauthorizer.add(Principal("peer", "role", login=login), "op", Resource(), session)
        return login


async def test_an_idle_session_is_not_visited():
    sessions, session = Sessions(), Ending(print)
    sessions.open(session, ends_ms=100)
    await sessions.reauthorizer.reauthorize()

    del session.closed  # a visit would raise AttributeError
    sessions.now_ms = 99
    await sessions.reauthorizer.reauthorize()

    session.closed, sessions.now_ms = False, 100
    await sessions.reauthorizer.reauthorize()
    assert session.closed


async def test_a_session_ends_with_renewed_credentials_that_expire_earlier():
    sessions, session = Sessions(), Ending(print)
    login = sessions.open(session)
    await sessions.reauthorizer.reauthorize()

    login.renew(Principal("peer", "role", 50))
    sessions.now_ms = 50
    await sessions.reauthorizer.reauthorize()

    assert session.closed


async def test_closed_sessions_do_not_pile_up():
    sessions = Sessions()
    for _ in range(3 * BATCH_SIZE):
        sessions.open(SimpleNamespace(closed=True, end=print))
        await sessions.reauthorizer.reauthorize()

    assert len(sessions.reauthorizer._open) <= BATCH_SIZE
