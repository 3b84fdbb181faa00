"""The members of the share groups of one coordinator (KIP-932). This module does no I/O.

Every member gets every partition of its topics, so nothing is revoked and nothing is stored. The
members join again at the next coordinator, and keep their locks meanwhile.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from broker.features.groups.api import JOINING, GroupError, Problem, SubscribedTopic
from broker.settings import GroupLimits
from magnetar.runtime.clock import Clock


class ShareMember(NamedTuple):
    """A member of a share group. In a heartbeat, `epoch` is the one that the member knows."""

    member_id: str
    epoch: int = JOINING
    client_id: str = ""
    host: str = ""
    rack: str | None = None
    wanted: tuple[str, ...] = ()
    topics: Mapping[bytes, SubscribedTopic] = {}
    """The wanted topics that exist, by id. They are the member's assignment."""
    previous_epoch: int = JOINING
    user: str = ""


@dataclass(slots=True)
class ShareGroup:
    """The members of a share group. Its epoch rises whenever they or their topics change."""

    epoch: int = 0
    members: dict[str, ShareMember] = field(default_factory=dict)
    session_ends_s: dict[str, float] = field(default_factory=dict)

    def remove(self, member_id: str) -> None:
        del self.members[member_id], self.session_ends_s[member_id]
        self.epoch += 1


class ShareMembers:
    """The share groups that have members. Sessions time out when a group is next used."""

    def __init__(self, limits: GroupLimits, clock: Clock) -> None:
        self._limits = limits
        self._clock = clock
        self._groups: dict[str, ShareGroup] = {}

    def __bool__(self) -> bool:
        return any(self.counts().values())

    def counts(self) -> dict[str, int]:
        """Return the number of live members of each group. It is 0 if all have just timed out."""
        return {name: len(self.group(name).members) for name in [*self._groups]}

    def group(self, name: str) -> ShareGroup:
        """Return a group with its live members, which may be none."""
        group, now_s = self._groups.get(name) or ShareGroup(), self._clock.monotonic_s()
        for member_id in [key for key, end_s in group.session_ends_s.items() if end_s <= now_s]:
            group.remove(member_id)
        if not group.members:
            self._groups.pop(name, None)
        return group

    def check(self, name: str, member_id: str, epoch: int) -> ShareMember:
        """Return the sender of a heartbeat, which may be new. Raises GroupError."""
        members = self.group(name).members
        if (member := members.get(member_id)) is not None:
            if epoch not in (JOINING, member.epoch, member.previous_epoch):
                raise GroupError(Problem.FENCED_EPOCH)
            return member
        if epoch != JOINING:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        if len(members) >= self._limits.max_members:
            raise GroupError(Problem.TOO_LARGE)
        return ShareMember(member_id)

    def heartbeat(self, name: str, request: ShareMember, timeout_s: float) -> tuple[int, bool]:
        """Add or keep a member. Return its epoch, and whether it may not know its assignment."""
        before, key = self.check(name, request.member_id, request.epoch), request.member_id
        group = self._groups.setdefault(name, ShareGroup())
        has_changed = (request.wanted, request.topics) != (before.wanted, before.topics)
        group.epoch += has_changed or key not in group.members
        previous = before.previous_epoch if request.epoch == group.epoch else request.epoch
        group.members[key] = request._replace(epoch=group.epoch, previous_epoch=previous)
        group.session_ends_s[key] = self._clock.monotonic_s() + timeout_s
        return group.epoch, has_changed or request.epoch != before.epoch

    def leave(self, name: str, member_id: str) -> None:
        """Remove a member. Raises GroupError if the group does not have it."""
        if member_id not in (group := self.group(name)).members:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        group.remove(member_id)
