"""The groups and committed offsets that the topic of a coordinator stores."""

from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Final

from broker.features.groups.api import NO_OFFSET, AssignedMember, Commit, CommitSource
from broker.features.groups.records import (
    ExpiryBegun,
    GroupConverted,
    GroupDeleted,
    GroupRecord,
    GroupStored,
    MemberRemoved,
    MemberStored,
    OffsetsCommitted,
    OffsetsMirrored,
    OffsetsPending,
    PartitionsAssigned,
)
from broker.topic.state.skip_history import NO_END, Cause, SkipHistory
from broker.topic.state.transaction_state import OpenTransaction

COMMITS_PER_RECORD: Final = 200


class GroupStore:
    """The result of all records that were written so far, including those not yet durable."""

    __slots__ = (
        "assigned",
        "commits",
        "count",
        "expiry_begun_ms",
        "groups",
        "members",
        "time_ms",
        "unmirrored",
    )

    def __init__(self) -> None:
        self.groups: dict[str, GroupStored] = {}
        self.members: dict[str, dict[str, AssignedMember]] = {}
        """The members of the groups whose partitions the coordinator assigns."""
        self.commits: dict[str, dict[str, Commit]] = {}
        """The commits by group and partition."""
        self.assigned: dict[str, dict[str, Commit]] = {}
        """The partitions that count a group's lag without a commit, as in `PartitionsAssigned`."""
        self.count = 0
        """The number of commits."""
        self.unmirrored: dict[tuple[str, str], Commit] = {}
        """The commits and deletions of which the partitions may have no copy yet."""
        self.time_ms = 0
        """The earliest time that the next commit may have."""
        self.expiry_begun_ms = 0
        """When the offsets of running groups began to expire, or 0 if they do not yet."""

    @property
    def names(self) -> set[str]:
        """The groups that have a generation, members or commits."""
        return {*self.groups, *self.members, *self.commits}

    @property
    def mirrored(self) -> OffsetsMirrored:
        """The record that says how far the commits are mirrored."""
        times_ms = (one.time_ms for one in self.unmirrored.values())
        return OffsetsMirrored(min(times_ms, default=self.time_ms + 1))

    def latest(self, group: str, partition: str) -> Commit | None:
        """Return a group's commit for a partition, or None if there is none.

        A deletion is returned as a commit of NO_OFFSET, until it is mirrored to the partition.
        """
        return self.commits.get(group, {}).get(partition) or self.unmirrored.get((group, partition))

    def with_passed(self, group: str, new: Commit, cause: Cause | None) -> Commit:
        """Return a commit with the moves that its partition has to learn for traces.

        `cause` is None for a client's commit. The partition gets only the latest commit, so that
        one repeats the moves of those before it.
        """
        before = self.latest(group, new.partition)
        unmirrored = self.unmirrored.get((group, new.partition))
        known = before.offset if before and before[:2] == new[:2] else NO_OFFSET
        if known == NO_OFFSET:
            cause = Cause.FIRST_COMMIT if cause is None else cause
        elif cause is None and new.offset >= known and not (unmirrored and unmirrored.passed):
            return new._replace(passed=()) if new.passed else new
        if new.offset == NO_OFFSET:
            return new._replace(passed=())
        passed = SkipHistory(unmirrored.passed if unmirrored else ())
        if new.offset < known or known == NO_OFFSET:
            passed.put(new.offset, NO_END, Cause.ACKNOWLEDGED)
        if cause is not None:
            passed.put(max(known, 0), new.offset, cause)
        return new._replace(passed=passed.ranges)

    def used_ms(self, group: str) -> int:
        """Return when a group last changed its members or committed in this cluster."""
        commits, stored = self.commits.get(group, {}).values(), self.groups.get(group)
        times_ms = [one.time_ms for one in commits if one.source is not CommitSource.PEER]
        return max([stored.time_ms if stored else 0, *times_ms])

    def apply(self, record: GroupRecord) -> None:
        match record:
            case GroupStored():
                self.groups[record.group] = record
                if record.members:  # K9: they replace the members of a converted group
                    self.members.pop(record.group, None)
            case GroupConverted():
                self.groups.pop(record.group, None)
                self.members[record.group] = {one.member_id: one for one in record.members}
            case GroupDeleted():
                self.groups.pop(record.group, None)
            case MemberStored():
                self.members.setdefault(record.group, {})[record.member.member_id] = record.member
            case MemberRemoved():
                self.members.get(record.group, {}).pop(record.member_id, None)
                if not self.members.get(record.group, True):
                    del self.members[record.group]
            case OffsetsCommitted():
                self._commit(record.group, record.commits)
            case PartitionsAssigned():
                known = self.assigned.setdefault(record.group, {})
                known.update((one.partition, one) for one in record.deletions)
            case ExpiryBegun():
                self.expiry_begun_ms = record.time_ms
            case OffsetsMirrored():
                self.time_ms = max(self.time_ms, record.time_ms)
                self.unmirrored = {
                    key: one
                    for key, one in self.unmirrored.items()
                    if one.time_ms >= record.time_ms
                }

    def _commit(self, group: str, commits: Sequence[Commit]) -> None:
        known = self.commits.setdefault(group, {})
        self.count -= len(known)
        for one in commits:
            before, key = known.get(one.partition), (group, one.partition)
            is_same = before and (before[:3], before.reset_ms) == (one[:3], one.reset_ms)
            if not is_same or one.source is CommitSource.PEER or key in self.unmirrored:
                self.unmirrored[key] = one
            known[one.partition] = one
            self.time_ms = max(self.time_ms, one.time_ms)
            if one.offset == NO_OFFSET:
                del known[one.partition]
        self.count += len(known)
        if not known:
            del self.commits[group]
        if (assigned := self.assigned.get(group)) is not None:
            for one in commits:
                assigned.pop(one.partition, None)
            if not assigned:
                del self.assigned[group]

    def partitions(self, group: str) -> dict[str, Commit]:
        """Return a commit for each partition that knows a group. Some may be of NO_OFFSET."""
        return self.commits.get(group, {}) | self.assigned.get(group, {})

    def snapshot(self) -> Iterator[GroupRecord]:
        yield from self.groups.values()
        for group, members in self.members.items():
            yield from (MemberStored(group, one) for one in members.values())
        for group, commits in self.commits.items():
            yield from committed(group, [*commits.values()])
        for (group, _), one in self.unmirrored.items():
            if one.offset == NO_OFFSET:
                yield OffsetsCommitted(group, (one,))
        for group, deletions in self.assigned.items():
            yield from assigned(group, [*deletions.values()])
        if self.time_ms:
            yield self.mirrored
        if self.expiry_begun_ms:
            yield ExpiryBegun(self.expiry_begun_ms)


def committed(group: str, commits: Sequence[Commit]) -> Iterator[OffsetsCommitted]:
    """Split commits into records of a bounded size."""
    for some in batched(commits, COMMITS_PER_RECORD, strict=False):
        yield OffsetsCommitted(group, some)


def assigned(group: str, deletions: Sequence[Commit]) -> Iterator[PartitionsAssigned]:
    return (PartitionsAssigned(group, one.commits) for one in committed(group, deletions))


def pending_offsets(transaction: OpenTransaction) -> list[OffsetsPending]:
    """Return the commits that take effect if the transaction is committed."""
    return [one for one in transaction.attached if isinstance(one, OffsetsPending)]
