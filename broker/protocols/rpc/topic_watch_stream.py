"""The WatchTopics stream, which sends the list of matching topics after each change."""

import asyncio

from google.protobuf.message import DecodeError

from broker.api.requests import CatalogTopic, Principal
from broker.protocols.rpc.stream_writer import Context, keep_alive_interval_ms, repeat
from broker.service.broker import Broker
from magnetar.errors import InvalidFrame, MagnetarError
from magnetar.wire import broker_pb2 as pb

_UNCHANGED = pb.WatchTopicsReply(unchanged=True).SerializeToString()


class TopicWatchStream:
    """One WatchTopics stream. If the client is slow, only the latest list of topics is sent."""

    def __init__(self, broker: Broker, principal: Principal, context: Context) -> None:
        self._broker = broker
        self._principal = principal
        self._context = context
        self._wakeup = asyncio.Event()
        self._topics: list[CatalogTopic] | None = None
        self._error: MagnetarError | None = None

    async def run(self, frame: bytes) -> None:
        """Serve until the client disconnects, or raise the error that ends the watch."""
        try:
            request = pb.WatchTopicsRequest.FromString(frame)
        except DecodeError as error:
            raise InvalidFrame(f"invalid WatchTopicsRequest: {error}") from error
        cancel = await self._broker.watch_topics(
            self._principal,
            request.namespace,
            request.pattern,
            request.topics,
            self._on_topics,
            self._on_ended,
        )
        interval_ms = keep_alive_interval_ms(request.keep_alive_ms)
        keeping_alive = asyncio.ensure_future(
            repeat(self._broker.clock, interval_ms, self._wakeup.set)
        )
        sent_topics = False
        try:
            while True:
                await self._wakeup.wait()
                self._wakeup.clear()
                if self._error is not None:
                    raise self._error
                topics, self._topics = self._topics, None
                if topics is not None:
                    await self._context.write(_reply(topics, interval_ms))
                    sent_topics = True
                elif sent_topics:
                    await self._context.write(_UNCHANGED)
        finally:
            keeping_alive.cancel()
            cancel()

    def _on_topics(self, topics: list[CatalogTopic]) -> None:
        self._topics = topics
        self._wakeup.set()

    def _on_ended(self, error: MagnetarError) -> None:
        self._error = error
        self._wakeup.set()


def _reply(topics: list[CatalogTopic], interval_ms: int) -> bytes:
    return pb.WatchTopicsReply(
        keep_alive_ms=interval_ms,
        topics=[pb.WatchedTopic(name=topic.name, partitions=topic.partitions) for topic in topics],
    ).SerializeToString()
