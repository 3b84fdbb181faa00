"""Sends the equal small payloads of many streams in a Multiplex call as one. It does no I/O.

The heartbeats of a thousand idle topics then take about as many bytes as those of one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from magnetar.errors import InvalidFrame
from magnetar.wire import broker_pb2 as pb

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
                    pb.SharedPayload(payload=payload, runs=_runs(stream_ids))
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


def _runs(stream_ids: Iterable[int]) -> list[int]:
    runs: list[int] = []
    end = 0
    for stream_id in sorted(stream_ids):
        if stream_id == end and runs:
            runs[-1] += 1
        else:
            runs += (stream_id - end, 1)
        end = stream_id + 1
    return runs


def unshared(shared: Iterable[pb.SharedPayload], max_count: int) -> Iterator[tuple[int, bytes]]:
    """Yield each stream id with its payload. Raises InvalidFrame beyond `max_count` of them."""
    for item in shared:
        payload = item.payload
        runs = item.runs[:]
        max_count -= sum(runs[1::2])
        if max_count < 0 or len(runs) % 2 or len(payload) > MAX_SHARED_BYTES:
            raise InvalidFrame(
                "invalid shared payloads: each needs pairs of numbers and at most"
                f" {MAX_SHARED_BYTES:,} bytes, and together they must not outnumber the streams"
            )
        end = 0
        for skipped, count in zip(runs[::2], runs[1::2], strict=True):
            end += skipped + count
            for stream_id in range(end - count, end):
                yield stream_id, payload
