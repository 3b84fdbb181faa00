"""The pool counts the end of a stream once."""

from unittest.mock import AsyncMock, Mock

from magnetar.links.channels import Channels


async def test_an_end_that_grpc_reports_twice_leaves_the_other_stream_counted() -> None:
    channels = Channels(url=Mock(), tls=Mock())
    channel = channels.keep("broker", AsyncMock())
    ended = channels.stream(channel, Mock())
    running = channels.stream(channel, Mock())
    (on_done,) = ended.add_done_callback.call_args.args

    on_done(ended)
    on_done(ended)
    await channels.close()

    assert (ended.cancel.call_count, running.cancel.call_count) == (0, 1)
