"""Collects the batches that a connection has read at once, so that each topic gets one group."""

from __future__ import annotations

import logging
from typing import Final

from broker.topic.publishing.producer_session import Arrival, ProducerSession, PublishHost
from magnetar.entry import EntryHeader
from magnetar.errors import ConnectionFailed
from magnetar.runtime.network import Buffer

_log = logging.getLogger(__name__)

MAX_BYTES: Final = 128 << 10
"""Collected batches are published at this size, because no limit of a topic counts them yet."""


class Arrivals:
    """The collected batches of one connection. Call `publish` before any other task can run."""

    __slots__ = ("_by_topic", "_size_bytes")

    def __init__(self) -> None:
        self._by_topic: dict[PublishHost, list[Arrival]] = {}
        self._size_bytes = 0

    def add(
        self, session: ProducerSession, batch: Buffer, header: EntryHeader | None = None
    ) -> None:
        """Like `session.publish`, but a malformed batch ends the session with InvalidFrame."""
        if (arrivals := self._by_topic.get(session.publishing)) is None:
            arrivals = self._by_topic[session.publishing] = []
        arrivals.append((session, batch, header))
        self._size_bytes += len(batch)
        if self._size_bytes >= MAX_BYTES:
            self.publish()

    def publish(self) -> None:
        if not self._by_topic:
            return
        by_topic = self._by_topic
        self._by_topic = {}
        self._size_bytes = 0
        for publishing, arrivals in by_topic.items():
            try:
                malformed = publishing.publish_all(arrivals)
            except Exception:
                _log.exception("%s: cannot handle the batches of a connection", publishing.name)
                for session, _batch, _header in arrivals:
                    session.end(ConnectionFailed("internal error in the broker; send again"))
            else:
                for session, error in malformed.items():
                    session.end(error)
