"""Sends concurrent lookups to a broker in one LookupTopics call."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Final, NamedTuple

from magnetar.concurrency.after_fork import grpc
from magnetar.concurrency.batched_calls import BatchedCalls
from magnetar.errors import MagnetarError, NotSupported, OperationTimeout
from magnetar.links.stream import Stream
from magnetar.runtime.clock import Clock
from magnetar.runtime.recent import Recent
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.lookup_topics import MAX_LOOKUPS

SLOW_BROKER_KEPT_S: Final = 30.0
"""How long after a timeout even single lookups use LookupTopics."""
MAX_SLOW_BROKERS: Final = 64


class Route(NamedTuple):
    """What lookups must have in common to share a call."""

    channel: grpc.aio.Channel
    address: str
    authorization: str
    request_id: str


class LookupCalls:
    """The lookups of one client. A broker without LookupTopics gets one call for each."""

    def __init__(
        self,
        clock: Clock,
        *,
        call_lookup: Callable[[Route, bytes], Awaitable[bytes]],
        start_lookup_topics: Callable[[Route, bytes], Stream],
    ) -> None:
        self._call_lookup = call_lookup
        self._start_lookup_topics = start_lookup_topics
        self._batches = BatchedCalls(self._send, clock.sleep, max_requests=MAX_LOOKUPS)
        self._slow = Recent(clock, lifetime_s=SLOW_BROKER_KEPT_S, capacity=MAX_SLOW_BROKERS)
        self.addresses: set[str] = set()
        """The addresses at which a broker has offered LookupTopics."""

    async def look_up(self, route: Route, request: pb.LookupRequest) -> pb.LookupReply:
        if route.address in self.addresses:
            try:
                return await self._batches.call(route, request)
            except OperationTimeout:
                self._slow.add(route.address)
                raise
            except NotSupported:  # a load balancer has led the call to an older broker
                self.addresses.discard(route.address)
        return await self._send_alone(route, request)

    async def _send_alone(self, route: Route, request: pb.LookupRequest) -> pb.LookupReply:
        frame = await self._call_lookup(route, request.SerializeToString())
        return pb.LookupReply.FromString(frame)

    async def _send(
        self,
        route: Route,
        requests: Sequence[pb.LookupRequest],
        settle: Callable[[int, pb.LookupReply], None],
    ) -> None:
        # Lookup is the cheaper call, but it waits for the load, which a takeover may have to queue.
        may_queue = bool(requests[0].unreachable_address) or route.address in self._slow
        if len(requests) == 1 and not may_queue:
            settle(0, await self._send_alone(route, requests[0]))
            return
        frame = pb.LookupTopicsRequest(lookups=requests).SerializeToString()
        remaining = len(requests)
        with closing(self._start_lookup_topics(route, frame)) as stream:
            while remaining > 0:
                replies = _replies(await stream.read(), requests=len(requests))
                remaining -= len(replies)
                if not remaining:
                    with suppress(MagnetarError):
                        await stream.read()  # so that the call ends without a cancellation
                for index in sorted(replies):
                    settle(index, replies[index])


def _replies(frame: bytes, *, requests: int) -> Mapping[int, pb.LookupReply]:
    reply = pb.LookupTopicsReply.FromString(frame)
    if reply.HasField("error"):
        return dict.fromkeys(range(requests), pb.LookupReply(error=reply.error))
    return reply.replies
