"""Sends concurrent lookups to a broker in one LookupTopics call.

That call times out only if the broker is silent. A slow broker sends empty frames meanwhile.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

from magnetar.concurrency.after_fork import grpc
from magnetar.concurrency.batched_calls import BatchedCalls
from magnetar.errors import MagnetarError, OperationTimeout
from magnetar.links.stream import Stream
from magnetar.runtime.clock import Clock
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.lookup_topics import MAX_LOOKUPS


class Route(NamedTuple):
    """What lookups must have in common to share a call."""

    channel: grpc.aio.Channel
    address: str
    authorization: str
    request_id: str


class LookupCalls:
    """The lookups of one client."""

    def __init__(
        self,
        clock: Clock,
        *,
        timeout_s: float,
        start_lookup_topics: Callable[[Route, bytes], Stream],
    ) -> None:
        self._timeout_s = timeout_s
        self._frames_read = 0
        self._start_lookup_topics = start_lookup_topics
        self._batches = BatchedCalls(self._send, clock.sleep, max_requests=MAX_LOOKUPS)

    def frames_read(self) -> int:
        return self._frames_read

    async def look_up(self, route: Route, request: pb.LookupRequest) -> pb.LookupReply:
        return await self._batches.call(route, request)

    async def _send(
        self,
        route: Route,
        requests: Sequence[pb.LookupRequest],
        settle: Callable[[int, pb.LookupReply], None],
    ) -> None:
        frame = pb.LookupTopicsRequest(lookups=requests).SerializeToString()
        remaining = len(requests)
        with closing(self._start_lookup_topics(route, frame)) as stream:
            while remaining > 0:
                replies = _replies(await self._read(stream), requests=len(requests))
                remaining -= len(replies)
                if not remaining:
                    with suppress(MagnetarError):
                        await self._read(stream)  # so that the call ends without a cancellation
                for index in sorted(replies):
                    settle(index, replies[index])

    async def _read(self, stream: Stream) -> bytes:
        try:
            async with asyncio.timeout(self._timeout_s):
                frame = await stream.read()
        except TimeoutError:
            raise OperationTimeout(f"no response from {stream.address}") from None
        self._frames_read += 1
        return frame


def _replies(frame: bytes, *, requests: int) -> Mapping[int, pb.LookupReply]:
    reply = pb.LookupTopicsReply.FromString(frame)
    if reply.HasField("error"):
        return dict.fromkeys(range(requests), pb.LookupReply(error=reply.error))
    return reply.replies
