"""A broker's part in a cut (B1)."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum

from ledger.open_writers import OpenWriters
from magnetar.errors import ConnectionFailed
from magnetar.ids import LedgerId
from metadata.pausable import PausableStore


class CutStep(IntEnum):
    """What the broker that runs a backup asks of each broker, in this order."""

    TRACK = 1
    """Begin to note which metadata nodes are written."""
    CHANGES = 2
    """Report those nodes. This can be repeated."""
    PAUSE = 3
    """Pause metadata writes and confirmations. Report the nodes, and the ends of open ledgers."""
    RESUME = 4
    """End the pause, and fail if it had already ended. Tracking continues, for another attempt."""
    END = 5
    """End the pause and the tracking."""


@dataclass(frozen=True, slots=True)
class CutRequest:
    """`attempt` counts the pauses of a cut, so that a late request affects no later pause."""

    cut_id: str
    step: CutStep
    attempt: int = 0
    max_pause_ms: int = 0


@dataclass(frozen=True, slots=True)
class CutResponse:
    changed_paths: Sequence[str] = ()
    entries: Mapping[LedgerId, int] = field(default_factory=dict)
    """The number of confirmed entries in each ledger that the broker is writing."""


class CutLost(ConnectionFailed):
    """A broker's changes to the metadata are not known, so the cut must begin again."""


class CutParticipant:
    """Handles the requests of a cut. A pause ends by itself if its broker sends no further one."""

    def __init__(self, store: PausableStore, writers: OpenWriters) -> None:
        self._store = store
        self._writers = writers
        self._cut_id = ""
        self._attempt = 0
        self._timer: asyncio.TimerHandle | None = None

    async def handle(self, request: CutRequest) -> CutResponse:
        """Do one step. Raises ConnectionFailed."""
        if request.step is CutStep.TRACK:
            self.close()
            self._cut_id, self._attempt = request.cut_id, 0
            self._store.start_tracking()
            return CutResponse()
        if request.cut_id != self._cut_id:
            raise CutLost("it has restarted, or takes part in another backup")
        match request.step:
            case CutStep.CHANGES:
                return CutResponse(self._changes())
            case CutStep.PAUSE:
                return await self._pause(request)
            case CutStep.RESUME:
                self._finish_pause(request.attempt)
            case CutStep.END:
                self.close()
        return CutResponse()

    def close(self) -> None:
        """End the pause and the tracking."""
        self._resume()
        self._cut_id = ""
        self._store.stop_tracking()

    async def _pause(self, request: CutRequest) -> CutResponse:
        if request.attempt <= self._attempt:
            raise ConnectionFailed("the request to pause came too late")
        self._resume()
        self._attempt = request.attempt
        self._store.pause()
        entries = self._writers.pause()
        self._timer = asyncio.get_running_loop().call_later(
            request.max_pause_ms / 1000, self._resume
        )
        await self._store.wait_for_writes()
        if (request.cut_id, request.attempt) != (self._cut_id, self._attempt):
            raise ConnectionFailed("its writes to the metadata took too long")
        return CutResponse(self._changes(), entries)

    def _finish_pause(self, attempt: int) -> None:
        was_paused = attempt == self._attempt and self._timer is not None
        if attempt >= self._attempt:
            self._attempt = attempt
            self._resume()
        if not was_paused:
            raise ConnectionFailed("its pause ended early; raise the setting backup.max_pause_s")

    def _changes(self) -> list[str]:
        if (changes := self._store.take_changes()) is None:
            raise CutLost("it has changed too many metadata nodes")
        return changes

    def _resume(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._store.resume()
            self._writers.resume()
