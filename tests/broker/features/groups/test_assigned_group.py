"""The rules of groups whose partitions the coordinator assigns."""

from collections import Counter
from random import Random

import pytest

from broker.features.groups.api import (
    JOINING,
    LEAVING,
    PAUSING,
    Caller,
    GroupError,
    GroupState,
    Heartbeat,
    Problem,
    SubscribedTopic,
    Wanted,
)
from broker.features.groups.assigned_group import AssignedGroup
from broker.features.groups.assignors import by_range, uniformly
from broker.features.groups.store import GroupStore
from broker.settings import GroupLimits
from tests.broker.features.groups.refusals import refusal
from tests.broker.records import decode, encode

A, B = b"a" * 16, b"b" * 16
REBALANCE_S = 100


class Harness:
    def __init__(self) -> None:
        self.now_s, self.sizes, self.stored = 0.0, {A: 4, B: 3}, GroupStore()
        self.restart()

    def restart(self) -> None:
        members = self.stored.members.get("g", {}).values()
        self.group = AssignedGroup("g", members, GroupLimits(), self._store, self.now_s)

    def _store(self, record) -> None:
        self.stored.apply(decode(encode(record)))

    def settle(self, *members: Member) -> list[int]:
        for one in members * 4:
            one.beat()
        return [len(one.owned) for one in members]


class Member:
    def __init__(self, harness: Harness, name: str, topics=(A,), instance_id: str = "") -> None:
        self.harness, self.name, self.topics, self.instance_id = harness, name, topics, instance_id
        self.epoch, self.owned, self.assignor = JOINING, frozenset(), ""

    def beat(self, *, is_heard: bool = True) -> None:
        sizes = self.harness.sizes
        topics = {one: SubscribedTopic(one.decode(), sizes[one]) for one in self.topics}
        wanted = Wanted(tuple(one.decode() for one in self.topics), "", self.assignor)
        who = self.name, self.instance_id, self.epoch, "c", "h", REBALANCE_S * 1000
        request = Heartbeat(*who, wanted, topics, self.owned, is_full=True)
        response = self.harness.group.heartbeat(request, self.harness.now_s)
        if is_heard:
            self.epoch, self.owned = response.epoch, response.assigned or frozenset()

    def leave(self, epoch: int = LEAVING) -> None:
        self.epoch = epoch
        self.beat()


@pytest.fixture
def harness():
    return Harness()


def test_a_partition_moves_only_after_its_owner_has_given_it_up(harness):
    old, new = Member(harness, "old"), Member(harness, "new")
    assert harness.settle(old) == [4]

    assert harness.settle(new) == [0]
    old.beat()
    assert (len(old.owned), harness.settle(new)) == (2, [0])
    assert refusal(harness.group.check_commit, Caller("old", "", old.epoch), 0) is None
    before = old.epoch
    old.beat()

    assert harness.settle(new) == [2] and harness.group.describe().state is GroupState.STABLE
    assert refusal(harness.group.check_commit, Caller("old", "", before), 0) is Problem.STALE_EPOCH


def test_a_member_that_keeps_a_partition_or_is_silent_is_removed(harness):
    stubborn, new = Member(harness, "stubborn"), Member(harness, "new")
    harness.settle(stubborn)
    for _ in range(REBALANCE_S // 10):
        new.beat()
        stubborn.beat(is_heard=False)
        harness.now_s += 10
        harness.group.advance(harness.now_s)

    assert (refusal(stubborn.beat), harness.settle(new)) == (Problem.UNKNOWN_MEMBER, [4])
    harness.group.advance(harness.group.deadline_s)
    assert harness.group.is_unused and not harness.stored.members


def test_a_static_member_restarts_with_its_partitions(harness):
    first, other = Member(harness, "first", instance_id="i"), Member(harness, "other")
    harness.settle(first, other)
    owned, again = first.owned, Member(harness, "again", instance_id="i")
    assert refusal(again.beat) is Problem.UNRELEASED_INSTANCE

    first.leave(PAUSING)
    assert harness.settle(other) == [2]
    again.beat()

    assert again.owned == owned and again.epoch == other.epoch


def test_a_wrong_epoch_and_an_unknown_assignor_are_refused(harness):
    member = Member(harness, "m")
    member.assignor = "sticky"
    assert refusal(member.beat) is Problem.UNSUPPORTED_ASSIGNOR and harness.group.is_unused
    member.assignor = "range"
    member.beat()
    member.epoch += 1

    assert refusal(member.beat) is Problem.FENCED_EPOCH


@pytest.mark.parametrize("seed", range(30))
def test_no_partition_has_two_owners_whatever_happens_and_all_get_one(harness, seed):
    random, members = Random(seed), []
    for step in range(150):
        member, action = random.choice(members or [None]), random.random()
        if member is None or action < 0.08:
            members.append(Member(harness, f"m{step}", random.choice([(A,), (B,), (A, B)])))
        elif action < 0.12 and member.epoch:
            members.remove(member)
            member.leave()
        elif action < 0.15:
            harness.sizes[random.choice((A, B))] += 1
        elif action < 0.2:
            harness.restart()
        elif action < 0.24:
            member.topics = random.choice([(A,), (B,), (A, B)])
        else:
            try:
                member.beat(is_heard=random.random() < 0.8)
            except GroupError:
                member.epoch, member.owned = JOINING, frozenset()
        assert max(Counter(one for x in members for one in x.owned).values(), default=1) == 1

    for member in members:
        if refusal(member.beat):
            member.epoch, member.owned = JOINING, frozenset()
    harness.settle(*members)

    wanted = {(one, at) for x in members for one in x.topics for at in range(harness.sizes[one])}
    assert sorted(one for x in members for one in x.owned) == sorted(wanted)


def test_the_uniform_assignor_is_even_and_moves_only_what_it_must():
    sizes, assignment = {A: 7, B: 5}, {}
    for count in range(1, 8):
        members = [f"m{n}" for n in range(count)]
        before = {one: assignment.get(one, set()) for one in members}

        assignment = uniformly({A: members, B: members}, sizes, before)

        assert {len(one) for one in assignment.values()} <= {12 // count, -(-12 // count)}
        assert all(assignment[one] <= before[one] for one in members[:-1])


def test_the_range_assignor_keeps_equal_partitions_together():
    found = by_range({A: "xy", B: "xy"}, {A: 3, B: 3}, dict.fromkeys("xy", frozenset()))

    assert found == {"x": {(A, 0), (A, 1), (B, 0), (B, 1)}, "y": {(A, 2), (B, 2)}}
