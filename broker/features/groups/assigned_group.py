"""A group whose partitions the coordinator assigns (KIP-848). This module does no I/O.

Each change of the members or their topics begins a group epoch with a new target assignment. With
its heartbeats, a member first gives up what is not in its target, then enters the epoch, and then
gets each partition that no other member has (K7). Only the members are stored.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable

from broker.features.groups.api import (
    JOINING,
    LEAVING,
    PAUSING,
    AssignedDescription,
    AssignedMember,
    Beat,
    Caller,
    GroupError,
    GroupState,
    Heartbeat,
    Partition,
    Problem,
)
from broker.features.groups.assignors import ASSIGNORS, DEFAULT_ASSIGNOR, Assignment
from broker.features.groups.records import MemberRemoved, MemberStored
from broker.settings import GroupLimits


class AssignedGroup:
    """A group whose coordinator assigns the partitions. It continues from its stored members.

    Call `advance` at `deadline_s`. Send a response only once the records passed to `store` are
    durable.
    """

    def __init__(
        self,
        name: str,
        members: Iterable[AssignedMember],
        limits: GroupLimits,
        store: Callable[[MemberStored | MemberRemoved], None],
        now_s: float,
    ) -> None:
        self._name = name
        self._limits = limits
        self._store = store
        self._members = {one.member_id: one for one in members}
        self._epoch = max([1, *(one.epoch for one in self._members.values())])
        self._target: Assignment = {key: {*one.assigned} for key, one in self._members.items()}
        self._is_target_stale = True
        self._session_ends_s = dict.fromkeys(
            self._members, now_s + limits.consumer_session_timeout_s
        )
        self._revoke_by_s = {
            key: now_s + one.rebalance_timeout_ms / 1000
            for key, one in self._members.items()
            if one.revoking
        }

    @property
    def is_unused(self) -> bool:
        """Whether the group has no member."""
        return not self._members

    @property
    def deadline_s(self) -> float:
        """The monotonic time at which the next session or revocation times out, or infinity."""
        return min([math.inf, *self._session_ends_s.values(), *self._revoke_by_s.values()])

    def describe(self) -> AssignedDescription:
        """Return the members and their target assignments. The state is stable once all match."""
        targets = self._targets()
        members = [(one, frozenset(targets[key])) for key, one in self._members.items()]
        is_stable = all(one.assigned == target and not one.revoking for one, target in members)
        state = GroupState.STABLE if is_stable else GroupState.RECONCILING
        return AssignedDescription(self._name, state, self._epoch, self._assignor, members)

    def heartbeat(self, request: Heartbeat, now_s: float) -> Beat:
        """Let a member join, stay or leave. Raises GroupError, and then changes nothing."""
        if request.epoch in (LEAVING, PAUSING):
            self._leave_or_pause(request)
            return Beat(request.member_id, request.epoch)
        before = self._joining(request) if request.epoch == JOINING else self._staying(request)
        member = before._replace(
            member_id=request.member_id,
            client_id=request.client_id,
            host=request.host,
            rebalance_timeout_ms=request.rebalance_timeout_ms or before.rebalance_timeout_ms,
            wanted=request.wanted,
            topics=request.topics,
        )
        self._check_size(member, before)
        is_new = before.member_id not in self._members
        if before.member_id != member.member_id:  # a static member has restarted
            self._target[member.member_id] = self._target[before.member_id]
            self._remove(before.member_id)
        if is_new or (member.wanted, member.topics) != (before.wanted, before.topics):
            self._begin_epoch()
        stored, self._members[member.member_id] = self._members.get(member.member_id), member
        if request.epoch == JOINING:  # it has no partitions, whatever it had before
            kept = member.assigned & self._targets()[member.member_id]
            member = member._replace(assigned=kept, revoking=frozenset())
        member = self._members[member.member_id] = self._reconciled(member, request.owned, now_s)
        self._session_ends_s[member.member_id] = now_s + self._limits.consumer_session_timeout_s
        if member != stored:
            self._store(MemberStored(self._name, member))
        must_tell = (
            request.is_full or request.epoch == JOINING or member.assigned != before.assigned
        )
        is_waiting = member.assigned != self._targets()[member.member_id]
        return Beat(
            member.member_id, member.epoch, member.assigned if must_tell else None, is_waiting
        )

    def _holder_of(self, instance_id: str) -> AssignedMember | None:
        holders = (one for one in self._members.values() if one.instance_id == instance_id)
        return next(holders, None) if instance_id else None

    def _joining(self, request: Heartbeat) -> AssignedMember:
        holder = self._holder_of(request.instance_id)
        if holder is not None and holder.member_id != request.member_id:
            if holder.epoch != PAUSING or request.member_id in self._members:
                raise GroupError(Problem.UNRELEASED_INSTANCE)
            return holder
        if (known := self._members.get(request.member_id)) is not None:
            return known
        if len(self._members) >= self._limits.max_members:
            raise GroupError(Problem.TOO_LARGE)
        return AssignedMember(request.member_id, request.instance_id)

    def _known(self, request: Heartbeat) -> AssignedMember:
        holder = self._holder_of(request.instance_id)
        if holder is not None and holder.member_id != request.member_id:
            raise GroupError(Problem.FENCED_INSTANCE)
        if request.member_id not in self._members:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        return self._members[request.member_id]

    def _staying(self, request: Heartbeat) -> AssignedMember:
        member = self._known(request)
        has_missed_response = request.epoch == member.previous_epoch and (
            request.owned is not None and request.owned <= member.assigned
        )
        if request.epoch != member.epoch and not has_missed_response:
            raise GroupError(Problem.FENCED_EPOCH)
        return member

    def _check_size(self, member: AssignedMember, before: AssignedMember) -> None:
        if member.wanted.assignor not in ("", *ASSIGNORS):
            raise GroupError(Problem.UNSUPPORTED_ASSIGNOR)
        if member != before:
            others = (one for key, one in self._members.items() if key != before.member_id)
            partitions = sum(one.partitions for one in member.topics.values())
            if (
                sum(one.size_bytes for one in (member, *others)) > self._limits.max_group_bytes
                or partitions > self._limits.max_offsets
            ):
                raise GroupError(Problem.TOO_LARGE)

    def _reconciled(
        self, member: AssignedMember, owned: frozenset[Partition] | None, now_s: float
    ) -> AssignedMember:
        key, target = member.member_id, self._targets()[member.member_id]
        if member.revoking and (owned is None or owned & member.revoking):
            return member
        self._revoke_by_s.pop(key, None)
        if revoking := member.assigned - target:
            self._revoke_by_s[key] = now_s + member.rebalance_timeout_ms / 1000
            return member._replace(assigned=member.assigned - revoking, revoking=revoking)
        missing = target - member.assigned
        for other in self._members.values() if missing else ():
            if other.member_id != key:
                missing = missing - other.assigned - other.revoking
        if member.epoch != self._epoch:
            member = member._replace(epoch=self._epoch, previous_epoch=max(member.epoch, JOINING))
        return member._replace(assigned=member.assigned | missing, revoking=frozenset())

    def _leave_or_pause(self, request: Heartbeat) -> None:
        member = self._known(request)
        if request.epoch == PAUSING and member.instance_id:
            self._revoke_by_s.pop(member.member_id, None)
            paused = member._replace(epoch=PAUSING, previous_epoch=JOINING, revoking=frozenset())
            self._members[member.member_id] = paused
            self._store(MemberStored(self._name, paused))
        else:
            self._remove(member.member_id)
            self._begin_epoch()

    def leave(self, caller: Caller, _now_s: float) -> None:
        """Remove a member at an operator's request. Raises GroupError."""
        member = self._holder_of(caller.instance_id) or self._members.get(caller.member_id)
        if member is None:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        self._remove(member.member_id)
        self._begin_epoch()

    def advance(self, now_s: float) -> None:
        """Remove the members whose session has timed out, or that are late to revoke partitions."""
        ends_s = (*self._session_ends_s.items(), *self._revoke_by_s.items())
        for key in dict.fromkeys(key for key, end_s in ends_s if end_s <= now_s):
            self._remove(key)
            self._begin_epoch()

    def check_commit(self, caller: Caller, _now_s: float) -> None:
        """Raise GroupError unless the caller is a member with its current epoch (K5)."""
        if (member := self._members.get(caller.member_id)) is None:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        if caller.generation != member.epoch:
            raise GroupError(Problem.STALE_EPOCH)

    def _remove(self, member_id: str) -> None:
        for table in (self._members, self._target, self._session_ends_s, self._revoke_by_s):
            table.pop(member_id, None)
        self._store(MemberRemoved(self._name, member_id))

    def _begin_epoch(self) -> None:
        self._epoch += 1
        self._is_target_stale = True

    @property
    def _assignor(self) -> str:
        votes = Counter(filter(None, (one.wanted.assignor for one in self._members.values())))
        return votes.most_common(1)[0][0] if votes else DEFAULT_ASSIGNOR

    def _targets(self) -> Assignment:
        if self._is_target_stale:
            subscribers, sizes = dict[bytes, list[str]](), dict[bytes, int]()
            for one in sorted(self._members.values(), key=lambda x: x.instance_id or x.member_id):
                for topic_id, topic in one.topics.items():
                    subscribers.setdefault(topic_id, []).append(one.member_id)
                    sizes[topic_id] = max(sizes.get(topic_id, 0), topic.partitions)
            before = {key: self._target.get(key, set()) for key in self._members}
            self._target = ASSIGNORS[self._assignor](subscribers, sizes, before)
            self._is_target_stale = False
        return self._target
