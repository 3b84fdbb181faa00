"""The membership of a classic consumer group. It does no I/O, and callers pass in the time.

    EMPTY ─join─▶ PREPARING ─all joined─▶ COMPLETING ─assignments stored─▶ STABLE
                      ▲─────── a member joins, leaves or is silent ──────────┘

A join or a sync waits, and gets its result or a GroupError through a callback.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from broker.features.groups.activity import Cause, Note, ignore
from broker.features.groups.api import (
    CONSUMER,
    Caller,
    GroupDescription,
    GroupError,
    GroupState,
    Join,
    Joined,
    MemberInfo,
    Problem,
    Synced,
)
from broker.features.groups.consumer_protocol import topics_in
from broker.features.groups.records import GroupStored
from broker.settings import GroupLimits

OnJoined = Callable[[Joined | GroupError], None]
OnSynced = Callable[[Synced | GroupError], None]
Store = Callable[[GroupStored, Callable[[float], None]], None]
"""Writes a record, and calls back with the time once it is durable."""


@dataclass(slots=True, eq=False)
class Member:
    """A member of a classic group, with the callbacks of its waiting join and sync requests."""

    info: MemberInfo
    seen_s: float
    on_joined: OnJoined | None = None
    on_synced: OnSynced | None = None
    must_sync: bool = False

    @property
    def expires_s(self) -> float:
        """When the session times out; infinite while the member waits for a response."""
        is_waiting = self.on_joined is not None or self.on_synced is not None
        return math.inf if is_waiting else self.seen_s + self.info.session_timeout_ms / 1000

    def joined(self, result: Joined | GroupError, now_s: float) -> None:
        """Respond to the member's waiting join request, if any, and restart its session."""
        if (callback := self.on_joined) is not None:
            self.on_joined, self.seen_s = None, now_s
            callback(result)

    def synced(self, result: Synced | GroupError, now_s: float) -> None:
        """Respond to the member's waiting sync request, if any, and restart its session."""
        if (callback := self.on_synced) is not None:
            self.on_synced, self.seen_s = None, now_s
            callback(result)


class Group:
    """A group, which continues from its stored generation. Call `advance` at `deadline_s`."""

    def __init__(
        self,
        stored: GroupStored,
        limits: GroupLimits,
        store: Store,
        now_s: float,
        note: Note = ignore,
    ) -> None:
        self._note = note
        self._name = stored.group
        self._limits = limits
        self._store = store
        self._protocol_type = stored.protocol_type
        self._protocol = stored.protocol
        self._generation = stored.generation
        self._leader = stored.leader
        self._members = {one.member_id: Member(one, now_s) for one in stored.members}
        self._instances = {one.instance_id: one.member_id for one in stored.members}
        self._pending: dict[str, float] = {}
        """The ids that were handed out and have not joined yet, with the times when they expire."""
        self._state = GroupState.STABLE if stored.members else GroupState.EMPTY
        self._timeout_s = math.inf
        """When the members that have not joined, or not synced, are removed."""
        self._delay_s = 0.0
        """Until when a new group waits for further members, or 0."""
        self._assigned_generation = stored.generation
        if stored.members and not stored.leader:  # it was converted back to a classic group
            self._rebalance(now_s)

    @property
    def is_unused(self) -> bool:
        """Whether the group has no member, and expects none to join with a new member id."""
        return self._state is GroupState.EMPTY and not self._pending

    @property
    def deadline_s(self) -> float:
        """The monotonic time of the next timeout, or infinity if there is none."""
        expiries_s = [*self._pending.values(), *(one.expires_s for one in self._members.values())]
        return min(self._timeout_s, self._delay_s or math.inf, *expiries_s)

    def has_member(self, member_id: str) -> bool:
        return member_id in self._members

    def describe(self) -> GroupDescription:
        """Return the state and the members. The protocol is empty unless the group is stable."""
        protocol = self._protocol if self._state is GroupState.STABLE else ""
        return GroupDescription(self._name, self._state, self._protocol_type, protocol, self._infos)

    @property
    def _infos(self) -> tuple[MemberInfo, ...]:
        return tuple(one.info for one in self._members.values())

    # --- joining

    def join(self, request: Join, new_id: str, on_joined: OnJoined, now_s: float) -> None:
        """Add or update a member, which gets `new_id` if it has no id. Raises GroupError."""
        info = request.member
        known_id = info.member_id or (
            info.instance_id and self._instances.get(info.instance_id, "")
        )
        if info.member_id and info.member_id not in self._pending:
            self._member(Caller(info.member_id, info.instance_id))
        elif info.member_id and info.instance_id and info.instance_id in self._instances:
            raise GroupError(Problem.FENCED_INSTANCE)
        self._check_join(request, known_id)
        if not info.member_id and not info.instance_id and request.gets_id_first:
            self._pending[new_id] = now_s + info.session_timeout_ms / 1000
            raise GroupError(Problem.MEMBER_ID_REQUIRED, new_id)
        self._protocol_type = request.protocol_type
        self._pending.pop(info.member_id, None)
        before = self._members.get(known_id)
        member = Member(info._replace(member_id=info.member_id or new_id), now_s, on_joined)
        if before is None:
            self._add(member)
            self._note(Cause.JOINED, member.info, "")
            if self._state is GroupState.EMPTY or self._delay_s > now_s:
                self._delay_s = now_s + self._limits.initial_rebalance_delay_s
            self._rebalance(now_s)
        else:
            self._rejoin(before, member, request, now_s)

    def _check_join(self, request: Join, known_id: str) -> None:
        info, limits = request.member, self._limits
        check_session_timeout(info, limits)
        others = [one for one in self._infos if one.member_id != known_id]
        has_other_type = bool(others) and request.protocol_type != self._protocol_type
        if has_other_type or not request.protocol_type or not _shared_protocols([info, *others]):
            raise GroupError(Problem.INCONSISTENT_PROTOCOL)
        if (
            len(others) + len(self._pending.keys() - {known_id}) >= limits.max_members
            or sum(one.size_bytes for one in (info, *others)) > limits.max_group_bytes
        ):
            raise GroupError(Problem.TOO_LARGE)

    def _rejoin(self, before: Member, member: Member, request: Join, now_s: float) -> None:
        old, new = before.info, member.info
        is_restart, was_leader = old.member_id != new.member_id, old.member_id == self._leader
        self._remove(before, Problem.FENCED_INSTANCE if is_restart else Problem.REBALANCING, now_s)
        member.info = new._replace(instance_id=old.instance_id, assignment=old.assignment)
        member.must_sync = before.must_sync
        self._add(member)
        if was_leader:
            self._leader = new.member_id
        is_same = [*old.protocols.items()] == [*new.protocols.items()]
        is_stable = self._state is GroupState.STABLE
        if is_restart and is_stable and self._keeps_assignment(old, request):
            result = self._joined(member)
            if was_leader:  # it must not assign, because the others would never learn of it
                skipping = result._replace(skip_assignment=True)
                following = result._replace(leader=old.member_id, members=())
                result = skipping if request.can_skip_assignment else following
            self._store(self.record(), partial(self._restarted, member, result))
        elif (
            is_same
            and not is_restart
            and (self._state is GroupState.COMPLETING or (is_stable and not was_leader))
        ):
            member.joined(self._joined(member), now_s)  # it has missed the response
        else:
            if self._topics_of(old) != self._topics_of(new):
                self._note(Cause.SUBSCRIPTION_CHANGED, member.info, "")
            elif self._state is not GroupState.PREPARING:
                self._note(Cause.REJOINED, member.info, request.reason)
            self._rebalance(now_s)

    def _topics_of(self, member: MemberInfo) -> set[str] | None:
        metadata = next(iter(member.protocols.values()), b"")
        return topics_in(metadata) if self._protocol_type == CONSUMER else None

    def _keeps_assignment(self, old: MemberInfo, request: Join) -> bool:
        """Return whether a restarted static member can keep its assignment without a rebalance.

        Of its metadata only the topics are compared, because a restart changes other parts.
        """
        if (votes := self._votes())[self._protocol] < max(votes.values()):
            return False  # a rolling deployment has changed the assignor
        before, after = (one.protocols.get(self._protocol) for one in (old, request.member))
        return after is not None and (
            self._protocol_type != CONSUMER or topics_in(before or b"") == topics_in(after)
        )

    def _restarted(self, member: Member, result: Joined, now_s: float) -> None:
        if self._state is GroupState.STABLE and self._generation == result.generation:
            member.joined(result, now_s)

    def _joined(self, member: Member) -> Joined:
        own_id = member.info.member_id
        members = self._infos if own_id == self._leader else ()
        return Joined(
            self._generation, self._protocol_type, self._protocol, self._leader, own_id, members
        )

    def _add(self, member: Member) -> None:
        self._members[member.info.member_id] = member
        self._instances[member.info.instance_id] = member.info.member_id

    def _remove(self, member: Member, problem: Problem, now_s: float) -> None:
        del self._members[member.info.member_id]
        self._instances.pop(member.info.instance_id, None)
        member.joined(GroupError(problem), now_s)
        member.synced(GroupError(problem), now_s)

    # --- rebalancing

    def _rebalance(self, now_s: float) -> None:
        if self._state is not GroupState.PREPARING:
            self._state = GroupState.PREPARING
            self._start_timeout(now_s)
            for one in self._members.values():
                one.synced(GroupError(Problem.REBALANCING), now_s)
        self._complete_join(now_s)

    def _start_timeout(self, now_s: float) -> None:
        longest_ms = max((one.rebalance_timeout_ms for one in self._infos), default=0)
        self._timeout_s = now_s + max(longest_ms, self._limits.min_session_timeout_ms) / 1000

    def _complete_join(self, now_s: float) -> None:
        absent = [one for one in self._members.values() if one.on_joined is None]
        if now_s >= self._delay_s:
            self._delay_s = 0.0
        is_awaited = bool(absent or self._pending) or now_s < self._delay_s
        if self._members and is_awaited and now_s < self._timeout_s:
            return
        for one in absent:
            if not one.info.instance_id:  # a static member stays until its session ends
                self._note(Cause.POLL_TIMEOUT, one.info, "")
                self._remove(one, Problem.UNKNOWN_MEMBER, now_s)
        present = [key for key, one in self._members.items() if one.on_joined is not None]
        self._delay_s = 0.0
        self._start_timeout(now_s)
        if present:
            self._begin_generation(present, now_s)
        elif not self._members:
            self._generation += 1
            self._state, self._timeout_s = GroupState.EMPTY, math.inf
            self._protocol = self._leader = ""
            self._store(self.record(), lambda _now_s: None)

    def _votes(self) -> Counter[str]:
        """Count the members that prefer each of the protocols that all support."""
        shared = _shared_protocols(self._infos)
        return Counter(next(filter(shared.__contains__, one.protocols)) for one in self._infos)

    def _begin_generation(self, present: list[str], now_s: float) -> None:
        votes = self._votes()
        self._generation += 1
        self._state, self._protocol = GroupState.COMPLETING, votes.most_common(1)[0][0]
        self._leader = self._leader if self._leader in present else present[0]
        for one in self._members.values():
            one.must_sync = one.on_joined is not None
            one.joined(self._joined(one), now_s)

    def sync(
        self, caller: Caller, assignments: Mapping[str, bytes], on_synced: OnSynced, now_s: float
    ) -> None:
        """Call `on_synced` with the member's assignment, once that is durable (K4).

        Only the leader's `assignments` are used. Raises GroupError.
        """
        member = self._current(caller, now_s)
        if self._state is GroupState.PREPARING:
            raise GroupError(Problem.REBALANCING)
        if sum(map(len, assignments.values())) > self._limits.max_group_bytes:
            raise GroupError(Problem.TOO_LARGE)
        member.synced(GroupError(Problem.REBALANCING), now_s)
        member.on_synced, member.must_sync = on_synced, False
        if self._state is GroupState.STABLE:
            self._send_assignment(member, now_s)
        elif caller.member_id == self._leader and self._assigned_generation != self._generation:
            self._assigned_generation = self._generation
            for key, one in self._members.items():
                one.info = one.info._replace(assignment=assignments.get(key, b""))
            self._store(self.record(), partial(self._assigned, self._generation))

    def _assigned(self, generation: int, now_s: float) -> None:
        if self._state is GroupState.COMPLETING and self._generation == generation:
            self._state = GroupState.STABLE
            for one in self._members.values():
                self._send_assignment(one, now_s)

    def _send_assignment(self, member: Member, now_s: float) -> None:
        member.synced(Synced(self._protocol_type, self._protocol, member.info.assignment), now_s)

    def record(self) -> GroupStored:
        """Return the current generation and members."""
        protocol = self._protocol_type, self._protocol
        return GroupStored(self._name, *protocol, self._generation, self._leader, 0, self._infos)

    # --- staying and leaving

    def heartbeat(self, caller: Caller, now_s: float) -> None:
        """Extend a member's session. Raises GroupError."""
        self._current(caller, now_s)
        if self._state is GroupState.PREPARING:
            raise GroupError(Problem.REBALANCING)

    def check_commit(self, caller: Caller, now_s: float) -> None:
        """Raise GroupError unless the caller is a current member, or the group is empty (K5)."""
        if caller.generation < 0 and self._state is GroupState.EMPTY:
            return
        self._current(caller, now_s)
        if self._state is GroupState.COMPLETING:
            raise GroupError(Problem.REBALANCING)

    def leave(self, caller: Caller, now_s: float, reason: str = "") -> None:
        """Remove a member, which an operator may name by its instance id. Raises GroupError."""
        if self._pending.pop(caller.member_id, None) is not None:
            self.advance(now_s)
            return
        if not caller.member_id and caller.instance_id:
            caller = caller._replace(member_id=self._instances.get(caller.instance_id, ""))
        member = self._member(caller)
        self._note(Cause.LEFT, member.info, reason)
        self._remove(member, Problem.UNKNOWN_MEMBER, now_s)
        self._rebalance(now_s)

    def dissolve(self, now_s: float) -> None:
        """Tell the waiting members to join again, because a converted group replaces this one."""
        for one in self._members.values():
            one.joined(GroupError(Problem.REBALANCING), now_s)
            one.synced(GroupError(Problem.REBALANCING), now_s)

    def advance(self, now_s: float) -> None:
        """Remove the members that have timed out, and complete a rebalance that is due."""
        self._pending = {key: end_s for key, end_s in self._pending.items() if end_s > now_s}
        is_preparing = self._state is GroupState.PREPARING
        is_late = not is_preparing and now_s >= self._timeout_s
        if is_late:
            self._timeout_s = math.inf
        gone = [
            one
            for one in self._members.values()
            if one.expires_s <= now_s or (is_late and one.must_sync)
        ]
        for one in gone:
            is_silent = one.expires_s <= now_s
            self._note(Cause.SESSION_TIMEOUT if is_silent else Cause.POLL_TIMEOUT, one.info, "")
            self._remove(one, Problem.UNKNOWN_MEMBER, now_s)
        if gone or is_preparing:
            self._rebalance(now_s)

    def _member(self, caller: Caller) -> Member:
        holder = self._instances.get(caller.instance_id) if caller.instance_id else caller.member_id
        if holder is not None and holder != caller.member_id:
            raise GroupError(Problem.FENCED_INSTANCE)
        if holder is None or holder not in self._members:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        return self._members[holder]

    def _current(self, caller: Caller, now_s: float) -> Member:
        member = self._member(caller)
        if caller.generation != self._generation:
            raise GroupError(Problem.ILLEGAL_GENERATION)
        member.seen_s = now_s
        return member


def check_session_timeout(member: MemberInfo, limits: GroupLimits) -> None:
    """Raise GroupError unless a classic member's session timeout is within the limits."""
    timeout_ms = member.session_timeout_ms
    if not limits.min_session_timeout_ms <= timeout_ms <= limits.max_session_timeout_ms:
        raise GroupError(Problem.INVALID_SESSION_TIMEOUT)


def _shared_protocols(members: Iterable[MemberInfo]) -> set[str]:
    return set.intersection(*({*one.protocols} for one in members))
