"""Open sessions are visited only when something can have changed."""

import asyncio
from types import SimpleNamespace

import pytest

from broker.access.reauthorization import BATCH_SIZE, Ending, Reauthorizer
from broker.access.rules import Resource
from broker.api.requests import CredentialsEnded, Login, Principal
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


@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_work_ends_with_its_credentials_unless_its_task_is_cancelled_too(depth, is_cancelled):
    sessions, principal = Sessions(), Principal("peer", "role", 50)

    async def work(levels: int) -> None:
        inner = work(levels - 1) if levels > 1 else asyncio.Event().wait()
        await sessions.reauthorizer.during(principal, "op", Resource(), inner)

    async def caller() -> int:
        with pytest.raises(CredentialsEnded, match="expired"):
            await work(depth)
        await asyncio.sleep(0)
        return asyncio.current_task().cancelling()

    task = asyncio.create_task(caller())
    await asyncio.sleep(0)
    sessions.now_ms = 50
    await sessions.reauthorizer.reauthorize()
    if is_cancelled:
        task.cancel()
    await asyncio.wait([task])

    assert task.cancelled() if is_cancelled else task.result() == 0


async def test_closed_sessions_do_not_pile_up():
    sessions = Sessions()
    for _ in range(3 * BATCH_SIZE):
        sessions.open(SimpleNamespace(closed=True, end=print))
        await sessions.reauthorizer.reauthorize()

    assert len(sessions.reauthorizer._open) <= BATCH_SIZE
