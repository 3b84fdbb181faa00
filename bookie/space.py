"""Makes a bookie read-only when its disk is full, its index fails, or an operator requests it."""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from bookie.limits import BookieLimits
from magnetar.runtime.disk import Disk

_TRY_AGAIN_CHECKS: Final = 30
_NO_BOUND: Final = 1 << 62
_ANNOUNCED_CHANGE: Final = 0.2
"""The relative change in free disk space at which the bookie updates its registration.

Smaller changes are not published, because each update makes every process reread the registration.
"""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class WriteStatus:
    """The kinds of writes that a bookie accepts, as published in its registration.

    `reason` says why the bookie refuses messages, and is empty while messages are accepted.
    `takes_state` says whether the bookie accepts topic state, such as consumers' acknowledgements.
    A read-only bookie may still accept topic state.
    """

    reason: str = ""
    takes_state: bool = True

    @property
    def read_only(self) -> bool:
        """Whether normal adds are refused."""
        return bool(self.reason)


class SpaceGuard:
    """Decides which adds to refuse as the disk fills up.

    Messages are refused first, then recovery adds, and last topic state, such as consumers'
    acknowledgements. Fences and deletions may use the remaining space.

    Topic state is refused last because acknowledgements let brokers delete ledgers, which frees
    space.
    """

    def __init__(
        self,
        disk: Disk,
        limits: BookieLimits,
        on_change: Callable[[bool], None],
        pending_bytes: Callable[[], int],
    ) -> None:
        """Create the guard.

        `on_change` is called with the new value of `read_only`. `pending_bytes` returns the number
        of bytes that are accepted but not written yet.
        """
        self._disk = disk
        self._limits = limits
        self._on_change = on_change
        self._pending_bytes = pending_bytes
        self._full_at_bytes: int | None = None
        self._checks_since_full = 0
        self._no_reserve = False
        self._forced = self.leaving = False
        self._index_fails = False
        self.left_bytes = 0
        """The number of bytes that may be accepted before the disk must be checked again."""
        self.write_status = WriteStatus()
        self.rough_free_bytes = 0
        self.on_free_bytes: Callable[[], None] = lambda: None

    @property
    def read_only(self) -> bool:
        """Whether the bookie refuses new messages."""
        return self.write_status.read_only

    @property
    def forced(self) -> bool:
        """Whether an operator made the bookie read-only."""
        return self._forced

    @property
    def is_short(self) -> bool:
        """Whether entries are refused for lack of space."""
        return self.read_only and not (self._forced or self.leaving or self._index_fails)

    def disk_was_full(self) -> None:
        """Record that a write failed with "disk full".

        The disk then counts as full for a while, even if it reports free space.
        """
        if self._full_at_bytes is None:
            self._full_at_bytes = self._disk.free_bytes()
            self._checks_since_full = 0
        self.check()

    def index_fails(self, fails: bool) -> None:
        """Record whether index writes are failing. The bookie refuses messages while they fail."""
        self._index_fails = fails
        self.check()

    def force(self, forced: bool) -> None:
        """Turn read-only mode on or off for an operator, for example before maintenance."""
        self._forced = forced
        self.check()

    def set_leaving(self, leaving: bool) -> None:
        """Set whether the bookie is being decommissioned."""
        if leaving != self.leaving:
            self.leaving = leaving
            self.check()

    def refuses(self, size_bytes: int, *, recovery: bool = False, state: bool = False) -> bool:
        """Return whether an add of `size_bytes` must be refused with READ_ONLY.

        Set `recovery` for an add by ledger recovery, and `state` for topic state, such as
        consumers' acknowledgements. Both kinds are still accepted on a disk that is too full for
        messages.
        """
        self.left_bytes -= size_bytes
        if self.left_bytes < 0:  # the disk may have filled up since the last periodic check
            self.check()
        if state:
            return not self.write_status.takes_state
        return self._no_reserve if recovery else self.write_status.read_only

    def check(self) -> None:
        """Check the free disk space and update the write status."""
        free, total = self._disk.free_bytes() - self._pending_bytes(), self._disk.total_bytes()
        limits = self._limits
        entries, recovery, state = (
            limits.read_only_at(total),
            limits.reserve_at(total),
            limits.state_reserve_at(total),
        )
        self._note_free(max(free, entries))
        full = self._still_full(free)
        self._no_reserve = full or free < recovery
        self.left_bytes = min(
            (free - bound for bound in (entries, recovery, state) if free >= bound),
            default=_NO_BOUND,
        )
        # Accept messages again only with some spare space, so that the state does not alternate.
        wanted = entries * 11 // 10 if self.read_only else entries
        reason = ""
        if self.leaving:
            reason = "it is being decommissioned"
        elif self._forced:
            reason = "an operator made it read-only"
        elif self._index_fails:
            reason = "its index cannot be written"
        elif full or free < wanted:
            reason = (
                f"its disk is full: {max(free, 0)} of {total} bytes are free, and it takes messages"
                f" again once {entries * 11 // 10} are"
            )
        self._set_status(WriteStatus(reason, not (self._forced or self.leaving) and free >= state))

    def _note_free(self, free: int) -> None:
        if abs(free - self.rough_free_bytes) > self.rough_free_bytes * _ANNOUNCED_CHANGE:
            self.rough_free_bytes = free
            self.on_free_bytes()

    def _set_status(self, write_status: WriteStatus) -> None:
        before, self.write_status = self.write_status, write_status
        if (before.read_only, before.takes_state) == (
            write_status.read_only,
            write_status.takes_state,
        ):
            return
        if write_status.read_only:
            rest = "" if write_status.takes_state else "; it stores no acknowledgements either"
            _log.warning("read-only: %s%s", write_status.reason, rest)
        else:
            _log.warning("writable, %d bytes free", self._disk.free_bytes())
        self._on_change(write_status.read_only)

    def _still_full(self, free: int) -> bool:
        """Return whether the disk still counts as full after a write failed for lack of space.

        The disk counts as full until its free space grows, or until a fixed number of checks have
        passed. The second condition is needed for disk quotas: raising a quota lets writes succeed,
        but does not change the reported free space.
        """
        if self._full_at_bytes is None:
            return False
        self._checks_since_full += 1
        if free > self._full_at_bytes or self._checks_since_full > _TRY_AGAIN_CHECKS:
            self._full_at_bytes = None
        return self._full_at_bytes is not None
