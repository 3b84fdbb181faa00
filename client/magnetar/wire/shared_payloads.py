"""Sends the equal small payloads of many streams in a Multiplex call as one. It does no I/O.

The heartbeats of a thousand idle topics then take about as many bytes as those of one.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from magnetar.errors import InvalidFrame
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.stream_runs import ids_in, runs_of

MAX_SHARED_BYTES: Final = 1 << 10
PAUSE_S: Final = 0.01
"""The payloads are sent once no further one has come for this long."""
MAX_PAUSES: Final = 10


class SharedPayloads:
    """Collects payloads for a moment, and passes them to `send`."""

    def __init__(self, send: Callable[[list[pb.SharedPayload]], None]) -> None:
        self._send = send
        self._payloads: dict[int, bytes] = {}
        self._timer: asyncio.TimerHandle | None = None

    def __contains__(self, stream_id: int) -> bool:
        return stream_id in self._payloads

    def add(self, stream_id: int, payload: bytes) -> None:
        if stream_id in self._payloads:
            self.flush()
        self._payloads[stream_id] = payload
        if self._timer is None:
            self._wait(pauses=1)

    def flush(self) -> None:
        """Send what was collected. Call this before one of its streams sends anything else."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        by_payload: dict[bytes, list[int]] = {}
        for stream_id, payload in self._payloads.items():
            by_payload.setdefault(payload, []).append(stream_id)
        self._payloads.clear()
        if by_payload:
            self._send(
                [
                    pb.SharedPayload(payload=payload, runs=runs_of(stream_ids))
                    for payload, stream_ids in by_payload.items()
                ]
            )

    def _wait(self, *, pauses: int) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(PAUSE_S, self._paused, len(self._payloads), pauses)

    def _paused(self, count_before: int, pauses: int) -> None:
        if len(self._payloads) > count_before and pauses < MAX_PAUSES:
            self._wait(pauses=pauses + 1)
        else:
            self.flush()


def unshared(shared: Iterable[pb.SharedPayload], max_count: int) -> Iterator[tuple[int, bytes]]:
    """Yield each stream id with its payload. Raises InvalidFrame beyond `max_count` of them."""
    for item in shared:
        payload = item.payload
        if len(payload) > MAX_SHARED_BYTES:
            raise InvalidFrame(
                f"a shared payload has {len(payload):,} bytes; share at most {MAX_SHARED_BYTES:,}"
            )
        stream_ids = ids_in(item.runs[:], max_count)
        max_count -= len(stream_ids)
        for stream_id in stream_ids:
            yield stream_id, payload
