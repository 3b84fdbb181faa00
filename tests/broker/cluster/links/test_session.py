"""The owner's end of a link between brokers."""

import asyncio

from broker.cluster.links.link_pb2 import Request, Response
from broker.cluster.links.session import LinkSession
from magnetar.errors import ConnectionFailed


async def test_a_session_that_its_handler_ends_handles_no_further_request():
    """A consumer that is attached afterwards would hold its messages until the topic closes."""
    handled, closed = [], asyncio.Event()

    class Handler:
        close = closed.set

        async def handle(self, request):
            handled.append(request.id)
            session.end(ConnectionFailed("a read failed"))
            return Response()

    async def open_handler(_request, _session):
        return Handler()

    session = LinkSession(lambda _response: None, open_handler)
    session.send(Request(id=1))
    session.send(Request(id=2))
    await closed.wait()

    assert handled == [1]
