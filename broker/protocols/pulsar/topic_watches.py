"""Tells pattern consumers about new and deleted topics.

Java's client also accepts patterns that the broker cannot evaluate, such as those with look-around.
Their watchers get updates with a wrong hash. The client then asks to reconcile, which is refused,
and so it lists the namespace and applies the pattern itself. An older client ignores the hash, and
stops polling once it has a watcher, so it gets none.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from typing import Final

from crc32c import crc32c

from broker.api.requests import CatalogTopic
from broker.api.topic_pattern import TopicPattern
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.client import PulsarClient
from broker.protocols.pulsar.frames import text
from broker.protocols.pulsar.login import ConnectionLogin
from broker.protocols.pulsar.lookups import partition_names
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, MagnetarError, NotSupported
from metadata.store import Cancel

UNKNOWN_HASH: Final = "unknown"
JAVA_RECONCILES: Final = (4, 2, 4)

_log = logging.getLogger(__name__)


class TopicWatches:
    """The watchers of one connection, by their ids."""

    def __init__(self, client: PulsarClient, login: ConnectionLogin) -> None:
        self._client = client
        self._login = login
        self._watchers: dict[int, _Watcher] = {}

    def watch(self, request: pb.WatchTopics) -> None:
        """Start a watcher. For one that runs, respond with its current topics."""
        watcher = self._watchers.get(request.watcher_id)
        if watcher is not None and watcher.is_announced:
            self._client.request(request.request_id, watcher.reconcile(request))
            return
        self._remove(request.watcher_id)  # the client has given up waiting for it
        watcher = _Watcher(self._client, request.watcher_id, text(request.pattern))
        self._watchers[request.watcher_id] = watcher
        watcher.opening = self._client.request(request.request_id, self._open(watcher, request))

    async def _open(self, watcher: _Watcher, request: pb.WatchTopics) -> None:
        try:
            watcher.cancel = await self._client.broker.watch_topics(
                principal=self._login.principal_for(watcher),
                namespace=text(request.namespace),
                pattern=watcher.pattern or ".*",
                topics=(),
                on_topics=watcher.on_topics,
                ended=watcher.on_ended,
            )
            if not watcher.is_exact and self._client.java_version < JAVA_RECONCILES:
                refusal = NotSupported(
                    f"cannot watch the pattern {quoted(text(request.pattern))}, so the client finds"
                    " new topics late; subscribe at the earliest position, or use RE2's syntax"
                    " and begin the pattern with persistent://"
                )
                _log.warning("%s", refusal)
                raise refusal
            await watcher.announce(request)
        except Exception:
            watcher.opening = None
            self._remove(request.watcher_id)
            raise

    def close(self, request: pb.CloseTopicWatch) -> None:
        """End a watcher. An unknown id counts as success."""
        self._remove(request.watcher_id)
        self._client.send("success", request_id=request.request_id)

    def connection_lost(self) -> None:
        for watcher_id in [*self._watchers]:
            self._remove(watcher_id)

    def _remove(self, watcher_id: int) -> None:
        if (watcher := self._watchers.pop(watcher_id, None)) is not None:
            self._login.forget(watcher)
            watcher.stop()


class _Watcher:
    def __init__(self, client: PulsarClient, watcher_id: int, pattern: str) -> None:
        self._client = client
        self._id = watcher_id
        self.pattern = full_name_pattern(pattern)
        # For a pattern without a scheme, the client applies flags that it does not send.
        self.is_exact = bool(self.pattern) and "://" in pattern
        self._topics: set[str] = set()
        self._listed = asyncio.Event()
        self._error: MagnetarError | None = None
        self.is_announced = False
        self.opening: asyncio.Task[None] | None = None
        self.cancel: Cancel | None = None

    async def announce(self, request: pb.WatchTopics) -> None:
        await self._listed.wait()
        if self._error is not None:
            raise self._error
        self.is_announced = True
        self._respond(request)
        if not self.is_exact:
            self._send_update(added=(), deleted=())

    async def reconcile(self, request: pb.WatchTopics) -> None:
        if not self.is_exact:
            raise NotSupported("the broker cannot evaluate this pattern; list the topics instead")
        self._respond(request)

    def _respond(self, request: pb.WatchTopics) -> None:
        known_hash = text(request.topics_hash)
        topics_hash = hash_of(self._topics) if self.is_exact else known_hash
        self._client.send(
            "topics_watched",
            request_id=request.request_id,
            watcher_id=self._id,
            topics=() if topics_hash == known_hash else sorted(self._topics),
            topics_hash=topics_hash,
        )

    def on_topics(self, topics: Sequence[CatalogTopic]) -> None:
        before = self._topics
        if self.pattern:
            self._topics = set(partition_names({topic.name: topic.partitions for topic in topics}))
        self._listed.set()
        if self.is_announced:
            self._send_update(added=self._topics - before, deleted=before - self._topics)

    def _send_update(self, *, added: Iterable[str], deleted: Iterable[str]) -> None:
        self._client.send(
            "topics_changed",
            watcher_id=self._id,
            added=sorted(added),
            deleted=sorted(deleted),
            topics_hash=hash_of(self._topics) if self.is_exact else UNKNOWN_HASH,
        )

    def on_ended(self, error: MagnetarError) -> None:
        self._error = error
        self._listed.set()
        if self.is_announced:  # no command ends a watcher, so the client must reconnect
            self._client.close()

    def stop(self) -> None:
        if self.opening is not None:
            self.opening.cancel()
        if self.cancel is not None:
            self.cancel()
        self.opening = None
        self.cancel = None
        self._error = None


def full_name_pattern(pattern: str) -> str:
    """Convert a pattern of Pulsar, which ignores the scheme. Return "" if RE2 refuses it."""
    start, *rest = pattern.split("://")
    if rest:
        pattern = start.removesuffix("non-persistent").removesuffix("persistent") + rest[0]
    try:
        return TopicPattern(f"persistent://(?:{pattern})").text
    except InvalidArgument:
        return ""


def hash_of(topics: Iterable[str]) -> str:
    """Return the hash with which a client compares its own list."""
    return crc32c(",".join(sorted(topics)).encode()).to_bytes(4, "little").hex()
