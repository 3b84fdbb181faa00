"""Watches for topics that are created, deleted or given more partitions.

A client uses one stream per namespace for all topics that it watches by name, and one stream per
pattern. Each response is a full list of the matching topics, so no change is missed when a stream
is lost and reopened.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

from magnetar.concurrency.together import until_one_fails
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.links.backoff import Backoff
from magnetar.links.connection import Connections
from magnetar.links.keep_alive import watching
from magnetar.links.stream import Stream
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import RETRYABLE, to_exception

COLLECT_S: Final = 0.05
"""The delay before a watch stream is reopened to include a new topic.

The delay lets one reopening cover several topics that are added in quick succession.
"""

_log = logging.getLogger(__name__)

Request = Callable[[], pb.WatchTopicsRequest]
Topics = dict[str, int]
"""The number of partitions by full topic name. 0 means not partitioned."""


class WatchStream:
    """Keeps a WatchTopics stream open to any broker until it is stopped."""

    def __init__(
        self,
        connections: Connections,
        request: Request,
        on_topics: Callable[[Topics], None],
        failed: Callable[[MagnetarError], None],
    ) -> None:
        self._connections = connections
        self._request = request
        self._on_topics = on_topics
        self._failed = failed
        self._stream: Stream | None = None
        self._reopening = self._responded = False
        self._credential_retries = connections.retries.credential_retries()
        self._task = asyncio.get_running_loop().create_task(
            self._run(), name="magnetar watch of topics"
        )

    def reopen_stream(self) -> None:
        """Open a new stream, because the request has changed."""
        if not self._reopening:
            self._reopening = True
            if self._stream is not None:
                self._stream.close()

    def stop(self) -> asyncio.Task[None]:
        """Stop reporting changes, and return the cancelled task."""
        self._task.cancel()
        return self._task

    async def _run(self) -> None:
        clock = self._connections.clock
        backoff = self._connections.retries.backoff()
        while True:
            try:
                await self._follow(backoff)
            except Exception as error:
                if not self._reopening and not self._may_retry(error):
                    self._failed(
                        error
                        if isinstance(error, MagnetarError)
                        else MagnetarError(f"the topic watch failed: {error!r}")
                    )
                    return
                _log.debug("a topic watch stream ended: %s", error)
            await clock.sleep(COLLECT_S if self._reopening else backoff.next_s())

    def _may_retry(self, error: Exception) -> bool:
        if isinstance(error, RETRYABLE) or self._credential_retries.replace_token(error):
            return True
        subscribing = not self._responded and bool(self._request().pattern)
        return not subscribing and self._credential_retries.allow(error)

    async def _follow(self, backoff: Backoff) -> None:
        """Open one stream and handle its responses. Raises the error that ends the stream."""
        self._reopening = responded = False
        request = self._request()
        request.keep_alive_ms = self._connections.settings.keep_alive_ms
        stream = await self._connections.streams.open_watch(
            request.namespace, request.SerializeToString()
        )
        try:
            self._stream = stream
            frame = await self._connections.channels.unless_frozen(
                stream.address, reply=stream.read(), responds=stream.broker_responds
            )
            first = _parsed(frame)
            self._connections.channels.brokers.responded(stream.address)
            self._responded = responded = True
            self._credential_retries.succeeded()
            backoff.reset()
            self._handle(first)
            raise await until_one_fails(
                self._read(stream), *watching(stream, self._connections.clock, first.keep_alive_ms)
            )
        except RETRYABLE as error:
            if not responded and not self._reopening:
                self._connections.channels.failed(stream.address, error)
            raise
        finally:
            self._stream = None
            stream.close()

    async def _read(self, stream: Stream) -> NoReturn:
        while True:
            self._handle(_parsed(await stream.read()))

    def _handle(self, reply: pb.WatchTopicsReply) -> None:
        if not reply.unchanged and not self._reopening:
            self._on_topics({topic.name: topic.partitions for topic in reply.topics})


class TopicWatches:
    """The topic watches of all producers and consumers of one client."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._named: dict[tuple[str, str], _NamedTopics] = {}
        self._patterns: list[WatchStream] = []

    def by_name(
        self, topic: TopicName, on_change: Callable[[int | None], None]
    ) -> Callable[[], None]:
        """Watch one topic, and return a function that stops the watch.

        `on_change` receives the number of partitions, or None while the topic does not exist.
        """
        key = topic.tenant, topic.namespace
        named = self._named.get(key)
        if named is None:
            named = self._named[key] = _NamedTopics(
                self._connections, key, lambda: self._forget(key)
            )
        named.add(topic.full, on_change)

        def cancel() -> None:
            if named.remove(topic.full, on_change) and self._named.get(key) is named:
                del self._named[key]

        return cancel

    def by_pattern(
        self,
        namespace: str,
        pattern: str,
        on_topics: Callable[[Topics], None],
        failed: Callable[[MagnetarError], None],
    ) -> Callable[[], None]:
        """Watch the topics that match a pattern, and return a function that stops the watch.

        `on_topics` receives all matching topics, initially and after each change. `failed` is
        called once if the watch fails permanently.
        """
        request = pb.WatchTopicsRequest(namespace=namespace, pattern=pattern)
        stream = WatchStream(self._connections, lambda: request, on_topics, failed)
        self._patterns.append(stream)

        def cancel() -> None:
            stream.stop()
            with suppress(ValueError):
                self._patterns.remove(stream)

        return cancel

    def _forget(self, key: tuple[str, str]) -> None:
        """Forget a stream that failed permanently, so that the next caller opens a new stream."""
        self._named.pop(key, None)

    async def close(self) -> None:
        """Close every stream."""
        streams = [*(named.stream for named in self._named.values()), *self._patterns]
        self._named.clear()
        self._patterns.clear()
        await asyncio.gather(*(stream.stop() for stream in streams), return_exceptions=True)


class _NamedTopics:
    """The topics of one namespace that are watched by name."""

    def __init__(
        self, connections: Connections, key: tuple[str, str], failed: Callable[[], None]
    ) -> None:
        self._namespace = "/".join(key)
        self._on_failure = failed
        self._callbacks: dict[str, list[Callable[[int | None], None]]] = {}
        self._requested: frozenset[str] = frozenset()
        self.stream = WatchStream(connections, self._request, self._on_topics, self._failed)

    def add(self, name: str, on_change: Callable[[int | None], None]) -> None:
        known = name in self._callbacks
        self._callbacks.setdefault(name, []).append(on_change)
        if not known:
            self.stream.reopen_stream()

    def remove(self, name: str, on_change: Callable[[int | None], None]) -> bool:
        """Remove a callback. If no callbacks remain, stop the stream and return True."""
        callbacks = self._callbacks.get(name, [])
        with suppress(ValueError):
            callbacks.remove(on_change)
        if not callbacks:
            # The stream keeps reporting this topic until it is reopened.
            self._callbacks.pop(name, None)
        if not self._callbacks:
            self.stream.stop()
        return not self._callbacks

    def _request(self) -> pb.WatchTopicsRequest:
        self._requested = frozenset(self._callbacks)
        return pb.WatchTopicsRequest(namespace=self._namespace, topics=sorted(self._requested))

    def _on_topics(self, topics: Topics) -> None:
        for name in self._requested:  # this stream does not cover names added later
            for on_change in list(self._callbacks.get(name, ())):
                on_change(topics.get(name))

    def _failed(self, error: MagnetarError) -> None:
        _log.warning(
            "cannot watch the topics of %s, so only new producers and consumers will see new"
            " partitions: %s",
            self._namespace,
            error,
        )
        self._on_failure()


def _parsed(frame: bytes) -> pb.WatchTopicsReply:
    """Parse a WatchTopics reply. If the reply contains an error, raise the error."""
    try:
        reply = pb.WatchTopicsReply.FromString(frame)
    except Exception as error:
        raise ConnectionFailed(f"invalid WatchTopics response: {error}") from error
    if reply.HasField("error"):
        raise to_exception(reply.error)
    return reply
