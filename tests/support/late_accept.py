"""Closes the socket that asyncio leaks if a server is closed just after it has accepted one.

asyncio accepts a socket in one iteration of its loop, and creates the transport in the next. If the
server is closed in between, the socket is left to the garbage collector, whose warning would fail
an unrelated test. Servers outside the tests run on uvloop, which accepts in one step.
"""

from asyncio.selector_events import BaseSelectorEventLoop
from collections.abc import Iterator

import pytest


@pytest.fixture(scope="session", autouse=True)
def _closed_servers_leak_no_socket() -> Iterator[None]:
    create_transport = BaseSelectorEventLoop._accept_connection2

    async def unless_closed(loop, factory, accepted, extra, tls, server, *rest):
        if server.is_serving():
            await create_transport(loop, factory, accepted, extra, tls, server, *rest)
        else:
            accepted.close()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BaseSelectorEventLoop, "_accept_connection2", unless_closed)
        yield
