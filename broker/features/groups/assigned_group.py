"""A group whose partitions the coordinator assigns (KIP-848). This module does no I/O.

Each change of the members or their topics begins a group epoch with a new target assignment. With
its heartbeats, a member first gives up what is not in its target, then enters the epoch, and then
gets each partition that no other member has (K7). Only the members are stored.

A classic member takes the same steps with its joins. It learns its partitions when it syncs, and
its heartbeat tells it to join whenever it has a step to take (K9).
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping

from broker.features.groups.activity import Cause, Note, ignore
from broker.features.groups.api import (
    CONSUMER,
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
    Join,
    Joined,
    MemberInfo,
    Partition,
    Problem,
    Synced,
    Topics,
)
from broker.features.groups.assignors import ASSIGNORS, DEFAULT_ASSIGNOR, Assignment
from broker.features.groups.consumer_protocol import with_ids, write_assignment
from broker.features.groups.conversion import subscribed, subscription_of
from broker.features.groups.group import check_session_timeout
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
        note: Note = ignore,
    ) -> None:
        self._name = name
        self._note = note
        self._limits = limits
        self._store = store
        self._members = {one.member_id: one for one in members}
        self._epoch = max([1, *(one.epoch for one in self._members.values())])
        self._target: Assignment = {key: {*one.assigned} for key, one in self._members.items()}
        self._is_target_stale = True
        self._session_ends_s = {key: now_s + self._session_s(x) for key, x in self._members.items()}
        self._revoke_by_s = {
            key: now_s + one.rebalance_timeout_ms / 1000
            for key, one in self._members.items()
            if one.revoking
        }
        """Each member's deadline for giving up partitions, or for a classic join or sync."""

    @property
    def members(self) -> Mapping[str, AssignedMember]:
        return self._members

    @property
    def is_unused(self) -> bool:
        """Whether the group has no member."""
        return not self._members

    @property
    def deadline_s(self) -> float:
        """The monotonic time at which the next session or revocation times out, or infinity."""
        return min([math.inf, *self._session_ends_s.values(), *self._revoke_by_s.values()])

    def has_member(self, member_id: str) -> bool:
        return member_id in self._members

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
        before, member = self.check_heartbeat(request)
        # A member that joins has no partitions, whatever it had before.
        keeps = frozenset[Partition]() if request.epoch == JOINING else None
        member = self._update(before, member, request.owned, now_s, keeps=keeps)
        must_tell = (
            request.is_full or request.epoch == JOINING or member.assigned != before.assigned
        )
        is_waiting = member.assigned != self._targets()[member.member_id]
        return Beat(
            member.member_id, member.epoch, member.assigned if must_tell else None, is_waiting
        )

    def check_heartbeat(self, request: Heartbeat) -> tuple[AssignedMember, AssignedMember]:
        """Check a heartbeat, and return the member before and after it. Raises GroupError."""
        before = self._joining(request) if request.epoch == JOINING else self._staying(request)
        member = before._replace(
            member_id=request.member_id,
            client_id=request.client_id,
            host=request.host,
            rebalance_timeout_ms=request.rebalance_timeout_ms or before.rebalance_timeout_ms,
            wanted=request.wanted,
            topics=request.topics,
            classic=None,
        )
        self._check_size(member, before)
        return before, member

    def _update(
        self,
        before: AssignedMember,
        member: AssignedMember,
        owned: frozenset[Partition] | None,
        now_s: float,
        *,
        keeps: frozenset[Partition] | None,
    ) -> AssignedMember:
        """Replace a member, move it towards its target, and store it.

        `keeps` is all that a joining member still has. It need not revoke any other partition.
        """
        key, is_new = member.member_id, before.member_id not in self._members
        if before.member_id != key:  # a static member has restarted
            self._target[key] = self._target[before.member_id]
            self._remove(before.member_id)
        if is_new or (member.wanted, member.topics) != (before.wanted, before.topics):
            self._note(Cause.JOINED if is_new else Cause.SUBSCRIPTION_CHANGED, member, "")
            self._begin_epoch()
        stored, self._members[key] = self._members.get(key), member
        if keeps is not None:
            assigned = member.assigned & (self._targets()[key] | keeps)
            member = member._replace(assigned=assigned, revoking=member.revoking & keeps)
        member = self._members[key] = self._reconciled(member, owned, now_s)
        self._session_ends_s[key] = now_s + self._session_s(member)
        if member != stored:
            self._store(MemberStored(self._name, member))
        return member

    def _session_s(self, member: AssignedMember) -> float:
        if member.classic is None:
            return self._limits.consumer_session_timeout_s
        return member.classic.session_timeout_ms / 1000

    def _holder_of(self, instance_id: str) -> AssignedMember | None:
        holders = (one for one in self._members.values() if one.instance_id == instance_id)
        return next(holders, None) if instance_id else None

    def _joining(self, request: Heartbeat) -> AssignedMember:
        holder = self._holder_of(request.instance_id)
        if holder is not None and holder.member_id != request.member_id:
            # A static classic member stops without leaving.
            is_released = holder.epoch == PAUSING or holder.classic is not None
            if not is_released or request.member_id in self._members:
                raise GroupError(Problem.UNRELEASED_INSTANCE)
            return holder
        return self._known_or_new(request)

    def _known_or_new(self, request: Heartbeat | MemberInfo) -> AssignedMember:
        if (known := self._members.get(request.member_id)) is not None:
            return known
        if len(self._members) >= self._limits.max_members:
            raise GroupError(Problem.TOO_LARGE)
        return AssignedMember(request.member_id, request.instance_id)

    def _known(self, request: Heartbeat | Caller) -> AssignedMember:
        holder = self._holder_of(request.instance_id)
        if holder is not None and holder.member_id != request.member_id:
            raise GroupError(Problem.FENCED_INSTANCE)
        if request.member_id not in self._members:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        return self._members[request.member_id]

    def _staying(self, request: Heartbeat) -> AssignedMember:
        member = self._known(request)
        if member.classic is not None:
            raise GroupError(Problem.UNKNOWN_MEMBER)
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
        if member.epoch != self._epoch:
            member = member._replace(epoch=self._epoch, previous_epoch=max(member.epoch, JOINING))
        return member._replace(assigned=member.assigned | self._free(member), revoking=frozenset())

    def _free(self, member: AssignedMember) -> set[Partition]:
        """Return the partitions of a member's target that no member has."""
        missing = self._targets()[member.member_id] - member.assigned
        for other in self._members.values() if missing else ():
            if other.member_id != member.member_id:
                missing = missing - other.assigned - other.revoking
        return missing

    def _leave_or_pause(self, request: Heartbeat) -> None:
        member = self._known(request)
        if request.epoch == PAUSING and member.instance_id and member.classic is None:
            self._revoke_by_s.pop(member.member_id, None)
            paused = member._replace(epoch=PAUSING, previous_epoch=JOINING, revoking=frozenset())
            self._members[member.member_id] = paused
            self._store(MemberStored(self._name, paused))
        else:
            self._note(Cause.LEFT, member, "")
            self._remove(member.member_id)
            self._begin_epoch()

    # --- classic members

    def join(self, request: Join, new_id: str, topics: Topics, now_s: float) -> Joined:
        """Add or update a classic member, which gets `new_id` if it has no id.

        `topics` are those that it subscribes to or owns. Raises GroupError.
        """
        info = request.member._replace(member_id=request.member.member_id or new_id)
        if request.member.member_id and info.instance_id:
            self._known(Caller(info.member_id, info.instance_id))
        before = self._holder_of(info.instance_id) or self._known_or_new(info)
        self._check_protocols(request, before)
        member = subscribed(before, info, topics)
        self._check_size(member, before)
        if request.gets_id_first and not (request.member.member_id or info.instance_id):
            raise GroupError(Problem.MEMBER_ID_REQUIRED, new_id)
        owned, key = with_ids(subscription_of(info).owned, topics), info.member_id
        member = self._update(before, member, owned, now_s, keeps=owned)
        self._revoke_by_s[key] = now_s + member.rebalance_timeout_ms / 1000
        return Joined(member.epoch, CONSUMER, next(iter(info.protocols)), "", key)

    def _check_protocols(self, request: Join, before: AssignedMember) -> None:
        check_session_timeout(request.member, self._limits)
        shared = {*request.member.protocols}
        for key, one in self._members.items():
            if one.classic is not None and key != before.member_id:
                shared &= one.classic.protocols.keys()
        if request.protocol_type != CONSUMER or not shared:
            raise GroupError(Problem.INCONSISTENT_PROTOCOL)

    def sync(self, caller: Caller, now_s: float) -> Synced:
        """Return the assignment that a classic member's last join has made. Raises GroupError."""
        member, protocol = self._current(caller, now_s)
        if not member.revoking:
            self._revoke_by_s.pop(member.member_id, None)
        return Synced(CONSUMER, protocol, write_assignment(member.assigned, member.topics))

    def classic_heartbeat(self, caller: Caller, topics: Topics | None, now_s: float) -> None:
        """Extend a classic member's session. Raises GroupError if it must join again.

        `topics` are those that it subscribes to, if they were looked up.
        """
        member, _ = self._current(caller, now_s)
        key = member.member_id
        # Only a leader would join by itself when a topic changes, and there is none.
        has_old_topics = topics is not None and topics != member.topics
        is_behind = member.epoch != self._epoch or not member.assigned <= self._targets()[key]
        if has_old_topics or is_behind or member.revoking or self._free(member):
            self._revoke_by_s.setdefault(key, now_s + member.rebalance_timeout_ms / 1000)
            raise GroupError(Problem.REBALANCING)

    def _current(self, caller: Caller, now_s: float) -> tuple[AssignedMember, str]:
        """Extend a classic member's session, and return it with the protocol that it prefers."""
        member = self._known(caller)
        if member.classic is None:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        if caller.generation != member.epoch:
            raise GroupError(Problem.ILLEGAL_GENERATION)
        self._session_ends_s[member.member_id] = now_s + self._session_s(member)
        return member, next(iter(member.classic.protocols))

    # --- all members

    def leave(self, caller: Caller, _now_s: float, reason: str = "") -> None:
        """Remove a member, which an operator may name by its instance id. Raises GroupError."""
        if not caller.member_id and (holder := self._holder_of(caller.instance_id)):
            caller = caller._replace(member_id=holder.member_id)
        member = self._known(caller)
        self._note(Cause.LEFT, member, reason)
        self._remove(member.member_id)
        self._begin_epoch()

    def advance(self, now_s: float) -> None:
        """Remove the members whose session has timed out, or that are late to revoke partitions."""
        ends_s = (*self._session_ends_s.items(), *self._revoke_by_s.items())
        for key in dict.fromkeys(key for key, end_s in ends_s if end_s <= now_s):
            cause = (
                Cause.SESSION_TIMEOUT if self._session_ends_s[key] <= now_s else Cause.POLL_TIMEOUT
            )
            self._note(cause, self._members[key], "")
            self._remove(key)
            self._begin_epoch()

    def check_commit(self, caller: Caller, now_s: float) -> None:
        """Raise GroupError unless the caller is a member with its current epoch (K5)."""
        if (member := self._members.get(caller.member_id)) is None:
            raise GroupError(Problem.UNKNOWN_MEMBER)
        if member.classic is not None:
            self._current(caller, now_s)
        elif caller.generation != member.epoch:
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
