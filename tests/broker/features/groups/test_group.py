"""The rules of joining, rebalancing and leaving."""

import math
from itertools import count

import pytest

from broker.features.groups.api import Caller, GroupError, GroupState, Join, MemberInfo, Problem
from broker.features.groups.group import Group
from broker.features.groups.records import GroupStored
from broker.settings import GroupLimits
from tests.broker.features.groups.refusals import refusal
from tests.broker.records import decode, encode

SESSION_S, REBALANCE_S = 10, 60


class Member:
    def __init__(self, harness: Harness, instance_id: str = "", **protocols: bytes) -> None:
        self.harness, self.id, self.instance_id = harness, "", instance_id
        self.protocols = protocols or {"range": b""}
        self.joined = self.synced = None

    @property
    def caller(self) -> Caller:
        return Caller(self.id, self.instance_id, self.generation)

    def join(self, protocol_type: str = "consumer", **options) -> Member:
        timeouts_ms = SESSION_S * 1000, REBALANCE_S * 1000
        info = MemberInfo(self.id, self.instance_id, "c", "h", *timeouts_ms, self.protocols)
        self.joined = self.synced = None
        new_id = f"m{next(self.harness.ids)}"
        self.harness.group.join(
            Join(info, protocol_type, **options), new_id, self._on_joined, self.harness.now_s
        )
        return self

    def _on_joined(self, result) -> None:
        self.joined = result
        if not isinstance(result, GroupError):
            self.id, self.generation = result.member_id, result.generation

    def sync(self) -> None:
        assignments = {one.member_id: one.member_id.encode() for one in self.joined.members}
        on_synced = lambda result: setattr(self, "synced", result)  # noqa: E731
        self.harness.group.sync(self.caller, assignments, on_synced, self.harness.now_s)

    def heartbeat(self) -> Problem | None:
        return refusal(self.harness.group.heartbeat, self.caller, self.harness.now_s)


class Harness:
    """A group with a clock, and a store that completes writes on request."""

    def __init__(self, **limits) -> None:
        self.now_s, self.ids, self.writes = 1.0, count(), []
        self.limits = GroupLimits(**limits)
        self.stored = GroupStored("g")
        self.restart()

    def restart(self) -> None:
        self.group = Group(
            self.stored, self.limits, lambda *write: self.writes.append(write), self.now_s
        )

    def flush(self) -> None:
        while self.writes:
            record, on_stored = self.writes.pop(0)
            self.stored = decode(encode(record))
            on_stored(self.now_s)

    def wait(self, seconds: float, *alive: Member) -> None:
        for _ in range(int(seconds)):
            self.now_s += 1
            for one in alive:
                one.heartbeat()
            if self.group.deadline_s <= self.now_s:
                self.group.advance(self.now_s)

    def stable(self, *members: Member) -> tuple[Member, ...]:
        for one in members:
            one.join()
        self.wait(1)
        for one in members:
            one.sync()
        self.flush()
        return members

    @property
    def state(self) -> GroupState:
        return self.group.describe().state


@pytest.fixture
def harness():
    return Harness()


def test_members_that_start_together_share_one_generation_once_it_is_stored(harness):
    leader, follower = Member(harness).join(), Member(harness).join()
    harness.wait(1)
    assert [len(one.joined.members) for one in (leader, follower)] == [2, 0]

    follower.sync()
    leader.sync()
    assert leader.synced is follower.synced is None
    harness.flush()

    assert [one.synced.assignment.decode() for one in (leader, follower)] == [
        leader.id,
        follower.id,
    ]
    assert (leader.generation, harness.state) == (1, GroupState.STABLE)


def test_a_new_member_waits_for_the_others_who_can_still_commit(harness):
    (old,) = harness.stable(Member(harness))

    new = Member(harness).join()
    harness.wait(SESSION_S * 2, old)
    assert (new.joined, old.heartbeat()) == (None, Problem.REBALANCING)
    assert refusal(harness.group.check_commit, old.caller, harness.now_s) is None
    old.join()

    assert (new.generation, new.joined.leader) == (2, old.id)
    assert refusal(harness.group.check_commit, old.caller, harness.now_s) is Problem.REBALANCING


@pytest.mark.parametrize(("wait_s", "heartbeats"), [(SESSION_S, False), (REBALANCE_S, True)])
def test_a_member_that_is_silent_or_does_not_join_is_removed(harness, wait_s, heartbeats):
    (old,) = harness.stable(Member(harness))
    new = Member(harness).join()

    harness.wait(wait_s - 1, *[old] * heartbeats)
    assert new.joined is None
    harness.wait(1, *[old] * heartbeats)

    assert (new.joined.leader, old.heartbeat()) == (new.id, Problem.UNKNOWN_MEMBER)


def test_a_leader_that_does_not_assign_is_removed(harness):
    leader, follower = Member(harness).join(), Member(harness).join()
    harness.wait(1)
    follower.sync()

    harness.wait(REBALANCE_S, leader)

    assert follower.synced.problem is Problem.REBALANCING
    assert follower.join().joined.leader == follower.id


def test_assignments_that_are_stored_after_a_new_rebalance_began_are_not_sent(harness):
    first = Member(harness).join()
    harness.wait(1)
    first.sync()

    Member(harness).join()
    harness.flush()

    assert (first.synced.problem, harness.state) == (Problem.REBALANCING, GroupState.PREPARING)


def test_a_repeated_join_rebalances_only_for_the_leader_or_new_metadata(harness):
    leader, follower = harness.stable(Member(harness), Member(harness))

    assert (follower.join().joined.generation, harness.state) == (1, GroupState.STABLE)
    follower.protocols = {"range": b"more topics"}
    follower.join()
    assert harness.state is GroupState.PREPARING
    for one in (leader.join(), follower):
        one.sync()
    harness.flush()
    leader.join()
    assert harness.state is GroupState.PREPARING


def test_the_protocol_is_the_shared_one_that_most_prefer(harness):
    a, b = {"x": b"", "sticky": b"", "range": b""}, {"range": b"", "sticky": b""}
    members = harness.stable(Member(harness, **b), Member(harness, **a), Member(harness, **a))

    assert {one.joined.protocol for one in members} == {"sticky"}
    assert refusal(Member(harness, x=b"").join) is Problem.INCONSISTENT_PROTOCOL
    assert refusal(Member(harness).join, "connect") is Problem.INCONSISTENT_PROTOCOL
    assert harness.state is GroupState.STABLE


def test_an_id_that_is_never_used_expires_without_a_rebalance(harness):
    (member,) = harness.stable(Member(harness))

    assert refusal(Member(harness).join, gets_id_first=True) is Problem.MEMBER_ID_REQUIRED
    harness.wait(SESSION_S, member)

    late = Member(harness)
    late.id = "m1"
    assert (refusal(late.join), harness.state) == (Problem.UNKNOWN_MEMBER, GroupState.STABLE)


@pytest.mark.parametrize("can_skip", [False, True])
def test_a_static_leader_restarts_without_a_rebalance_and_fences_its_old_self(harness, can_skip):
    old, other = harness.stable(Member(harness, "a"), Member(harness, "b"))

    new = Member(harness, "a").join(gets_id_first=True, can_skip_assignment=can_skip)
    assert new.joined is None
    harness.flush()
    harness.restart()
    new.sync()

    assert (new.joined.leader == new.id) == new.joined.skip_assignment == can_skip
    assert (new.synced.assignment.decode(), other.heartbeat()) == (old.id, None)
    assert old.heartbeat() is refusal(old.join) is Problem.FENCED_INSTANCE


def test_an_operator_removes_a_static_member_and_the_last_one_leaves_the_group_empty(harness):
    harness.stable(Member(harness, "a"))

    harness.group.leave(Caller(instance_id="a"), harness.now_s)
    harness.flush()

    assert harness.group.is_unused and harness.group.deadline_s == math.inf
    assert (harness.stored.generation, harness.stored.members) == (2, ())


def test_a_restored_group_removes_the_members_that_do_not_return(harness):
    staying, _ = harness.stable(Member(harness), Member(harness))
    harness.restart()

    harness.wait(SESSION_S, staying)

    assert [one.member_id for one in staying.join().joined.members] == [staying.id]


def test_limits_refuse_a_join_and_change_nothing():
    harness = Harness(max_members=2, max_group_bytes=1_024)
    (member,) = harness.stable(Member(harness))

    assert refusal(Member(harness, range=bytes(1_024)).join) is Problem.TOO_LARGE
    assert refusal(Member(harness).join, gets_id_first=True) is Problem.MEMBER_ID_REQUIRED
    assert refusal(Member(harness).join) is Problem.TOO_LARGE
    assert (
        refusal(Member(Harness(max_session_timeout_ms=5_000)).join)
        is Problem.INVALID_SESSION_TIMEOUT
    )
    assert member.heartbeat() is None
