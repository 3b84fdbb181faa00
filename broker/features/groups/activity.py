"""Why the groups of one coordinator have rebalanced, and who their members are. It does no I/O.

Nothing here is stored, so it starts anew when the coordinator is loaded.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from enum import StrEnum, auto
from typing import Final

from broker.features.groups.api import AssignedMember, MemberInfo
from magnetar.admin.group_values import Rebalance
from magnetar.runtime.clock import Clock

MAX_REBALANCES: Final = 100
"""The number of events kept for each group. The oldest one makes room."""
MAX_TEXT_CHARACTERS: Final = 255
TIMEOUTS: Final = 3
TIMEOUTS_WITHIN_MS: Final = 1_800_000
"""A group counts as rebalancing repeatedly after `TIMEOUTS` timeouts within this time.

With Kafka's defaults, one timeout takes 5 minutes.
"""
LEAVES: Final = 5
LEAVES_WITHIN_MS: Final = 300_000
"""A group also counts as rebalancing repeatedly if members leave `LEAVES` times within this time.

A few deployments in a row must not reach that number.
"""
QUIET_MS: Final = 60_000
"""The shortest time without a departure after which a group has stopped rebalancing."""
POLL_TIMEOUT_REASON: Final = "poll timeout has expired"
"""The reason that the Java client gives when it has missed a poll. Other clients give none."""


class Cause(StrEnum):
    """What a member did to make its group rebalance."""

    JOINED = auto()
    REJOINED = auto()
    SUBSCRIPTION_CHANGED = auto()
    LEFT = auto()
    SESSION_TIMEOUT = auto()
    POLL_TIMEOUT = auto()


DEPARTURES: Final = (Cause.LEFT, Cause.SESSION_TIMEOUT, Cause.POLL_TIMEOUT)

AnyMember = MemberInfo | AssignedMember
Note = Callable[[Cause, AnyMember, str], None]
"""Notes why a group rebalances. The text is the reason that the client has given, if any."""


def ignore(_cause: Cause, _member: AnyMember, _said: str) -> None:
    """Note nothing."""


class GroupActivity:
    """The recent rebalances of groups, and the users and join times of their current members."""

    def __init__(self, clock: Clock, session_timeout_s: float) -> None:
        self._clock = clock
        self._session_timeout_ms = round(session_timeout_s * 1000)
        self._rebalances: dict[str, deque[Rebalance]] = {}
        self._joined_s: dict[str, dict[str, float]] = {}
        self._users: dict[str, dict[str, str]] = {}

    def note(self, group: str, cause: Cause, member: AnyMember, said: str) -> None:
        """Add an event to a group's rebalances."""
        now_s, joined_s = self._clock.monotonic_s(), self._joined_s.setdefault(group, {})
        if cause is Cause.JOINED:
            joined_s[member.member_id] = now_s
        age_ms = round((now_s - joined_s.get(member.member_id, now_s)) * 1000)
        if cause is Cause.LEFT and POLL_TIMEOUT_REASON in said:
            cause, said = Cause.POLL_TIMEOUT, ""
        reason = self._reason(cause, member)
        self._rebalances.setdefault(group, deque(maxlen=MAX_REBALANCES)).appendleft(
            Rebalance(
                time_ms=self._clock.wall_ms(),
                cause=cause.value,
                reason=f"{reason} ({said[:MAX_TEXT_CHARACTERS]})" if said else reason,
                member_id=member.member_id[:MAX_TEXT_CHARACTERS],
                client_id=member.client_id[:MAX_TEXT_CHARACTERS],
                address=address_of(member.host),
                member_age_ms=age_ms,
                poll_interval_ms=member.rebalance_timeout_ms,
            )
        )

    def _reason(self, cause: Cause, member: AnyMember) -> str:
        if cause is Cause.POLL_TIMEOUT:
            return f"did not poll within max.poll.interval.ms ({member.rebalance_timeout_ms:,} ms)"
        if cause is Cause.SESSION_TIMEOUT:
            if (classic := member if isinstance(member, MemberInfo) else member.classic) is None:
                setting, timeout_ms = "the brokers' session timeout", self._session_timeout_ms
            else:
                setting, timeout_ms = "session.timeout.ms", classic.session_timeout_ms
            return f"sent no heartbeat within {setting} ({timeout_ms:,} ms)"
        return {
            Cause.JOINED: "joined the group",
            Cause.REJOINED: "asked for a new assignment",
            Cause.SUBSCRIPTION_CHANGED: "has other topics or partitions to read",
            Cause.LEFT: "left the group",
        }[cause]

    def rebalances(self, group: str) -> tuple[Rebalance, ...]:
        """Return a group's recent events, newest first."""
        return tuple(self._rebalances.get(group, ()))

    def with_rebalances(self) -> list[str]:
        """Return the names of the groups that have an event."""
        return [*self._rebalances]

    def set_user(self, group: str, member_id: str, user: str) -> None:
        """Note the role that has sent a member's request."""
        self._users.setdefault(group, {})[member_id] = user

    def keep_members(self, group: str, is_member: Callable[[str], bool]) -> None:
        """Forget the users and join times of a group's former members."""
        for table in (self._users.get(group, {}), self._joined_s.get(group, {})):
            for former in [key for key in table if not is_member(key)]:
                del table[former]

    def user(self, group: str, member_id: str) -> str:
        """Return a member's role, or "" if it has sent no request to this coordinator."""
        return self._users.get(group, {}).get(member_id, "")

    def forget(self, group: str) -> None:
        for table in (self._rebalances, self._joined_s, self._users):
            table.pop(group, None)


def may_have_exceeded_poll(departure: Rebalance) -> bool:
    """Return whether a member left by itself, at least one poll interval after it joined."""
    return departure.cause == Cause.LEFT and departure.member_age_ms >= departure.poll_interval_ms


def repeated_departures(events: Sequence[Rebalance], now_ms: int) -> tuple[Rebalance, ...]:
    """Return the departures that show that a group keeps rebalancing, or none. Newest come first.

    Members that stop together count once, and so do those that one deployment replaces in turn.
    """
    found: list[Rebalance] = []
    joined_ms, has_join = math.inf, True
    for one in events:
        has_join |= one.cause == Cause.JOINED
        is_recent = one.time_ms - one.member_age_ms >= now_ms - TIMEOUTS_WITHIN_MS
        is_separate = one.time_ms <= joined_ms if one.cause == Cause.LEFT else has_join
        if one.cause in DEPARTURES and one.member_age_ms and is_recent and is_separate:
            found.append(one)
            joined_ms, has_join = one.time_ms - one.member_age_ms, False
    timeouts = [one for one in found if one.cause != Cause.LEFT or may_have_exceeded_poll(one)]
    leaves = [one for one in found if one.time_ms >= now_ms - LEAVES_WITHIN_MS]
    for repeated, needed in ((timeouts, TIMEOUTS), (leaves, LEAVES)):
        if len(repeated) >= needed:
            period_ms = (repeated[0].time_ms - repeated[-1].time_ms) / (len(repeated) - 1)
            if now_ms - repeated[0].time_ms <= max(QUIET_MS, 2 * period_ms):
                return tuple(repeated)
    return ()


def address_of(host: str) -> str:
    """Return a member's host without the slash that Kafka's protocol puts before it."""
    return host.removeprefix("/")
