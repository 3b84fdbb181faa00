"""The rules of producer access modes, without a broker."""

from collections.abc import Callable

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from broker.api.requests import AccessMode
from broker.topic.state.producer_access import (
    DECISIONS,
    AccessDecision,
    AccessState,
    ProducerAccess,
    ProducerGrant,
    RequestKind,
)
from magnetar.errors import ConnectionFailed, InvalidArgument, ProducerBusy, ProducerFenced

SHARED, EXCLUSIVE = AccessMode.SHARED, AccessMode.EXCLUSIVE
WAIT, FENCING = AccessMode.WAIT_FOR_EXCLUSIVE, AccessMode.EXCLUSIVE_WITH_FENCING


def stopped_clock() -> int:
    return 0


def entered(access: ProducerAccess, name: str, mode: AccessMode, epoch: int = 0) -> ProducerGrant:
    grant = ProducerGrant(name, mode, epoch)
    access.enter(grant)
    return grant


def at_the_next_owner(access: ProducerAccess) -> ProducerAccess:
    successor = ProducerAccess(10, stopped_clock)
    successor.restore(access.record)
    return successor


def test_the_rule_is_whole() -> None:
    assert set(DECISIONS) == set(AccessState)
    assert all(set(row) == set(RequestKind) for row in DECISIONS.values())


def test_only_what_fences_puts_anybody_out() -> None:
    access = ProducerAccess(10, stopped_clock)
    shared = [entered(access, name, SHARED) for name in "ab"]
    waiting = entered(access, "w", WAIT)
    with pytest.raises(ProducerBusy, match="is waiting for exclusive"):
        access.enter(ProducerGrant("x", EXCLUSIVE))
    with pytest.raises(ProducerBusy, match="'w' is waiting"):
        access.enter(ProducerGrant("c", SHARED))

    winner = ProducerGrant("f", FENCING)
    out = access.enter(winner)

    assert out.decision is AccessDecision.GRANTED and set(out.fenced) == {*shared, waiting}
    assert all(isinstance(one.fenced, ProducerFenced) for one in out.fenced)
    assert access.holder is winner and winner.topic_epoch == 1 and not access.waiting


def test_a_link_lost_may_come_back_until_somebody_else_came() -> None:
    access = ProducerAccess(10, stopped_clock)
    first = entered(access, "e", EXCLUSIVE)
    access.leave(first, permanently=False)

    again = entered(access, "e", EXCLUSIVE, first.topic_epoch)
    assert again.topic_epoch == 1 and access.holder is again
    access.leave(again, permanently=False)
    shared = entered(access, "s", SHARED)
    access.leave(shared, permanently=True)

    with pytest.raises(ProducerFenced, match="other producers may have published since"):
        access.enter(ProducerGrant("e", EXCLUSIVE, 1))


def test_a_consumer_that_closed_does_not_come_back() -> None:
    access = ProducerAccess(10, stopped_clock)
    first = entered(access, "e", EXCLUSIVE)
    access.leave(first, permanently=True)

    with pytest.raises(ProducerFenced):
        access.enter(ProducerGrant("e", EXCLUSIVE, first.topic_epoch))
    assert entered(access, "e", EXCLUSIVE).topic_epoch == 2


def test_a_second_stream_of_the_same_one_ends_the_first() -> None:
    access = ProducerAccess(10, stopped_clock)
    first = entered(access, "e", EXCLUSIVE)

    second = entered(access, "e", EXCLUSIVE, first.topic_epoch)

    assert isinstance(first.fenced, ConnectionFailed)
    access.leave(first, permanently=True)
    assert access.holder is second


def test_a_name_is_not_enough_to_come_back_with() -> None:
    access = ProducerAccess(10, stopped_clock)
    entered(access, "e", EXCLUSIVE)

    with pytest.raises(ProducerBusy):
        access.enter(ProducerGrant("e", EXCLUSIVE))
    with pytest.raises(ProducerFenced):
        access.enter(ProducerGrant("other", EXCLUSIVE, 1))
    with pytest.raises(ProducerFenced):
        access.enter(ProducerGrant("e", FENCING, 7))
    with pytest.raises(InvalidArgument):
        access.enter(ProducerGrant("e", SHARED, 1))


@pytest.mark.parametrize("mode", [SHARED, EXCLUSIVE])
def test_after_a_change_of_owner_the_exclusive_one_is_expected(mode: AccessMode) -> None:
    before = ProducerAccess(10, stopped_clock)
    first = entered(before, "e", EXCLUSIVE)
    access = at_the_next_owner(before)

    with pytest.raises(ProducerBusy, match="may still reconnect"):
        access.enter(ProducerGrant("x", mode))
    waiting = ProducerGrant("w", WAIT)
    assert access.enter(waiting).decision is AccessDecision.QUEUED
    back = ProducerGrant("e", EXCLUSIVE, first.topic_epoch)
    assert access.enter(back).decision is AccessDecision.REGAINED
    assert access.leave(back, permanently=True) is waiting and waiting.topic_epoch == 2


def test_who_waits_has_the_topic_when_nobody_came_back() -> None:
    before = ProducerAccess(10, stopped_clock)
    first = entered(before, "e", EXCLUSIVE)
    access = at_the_next_owner(before)
    waiting = entered(access, "w", WAIT)

    assert access.end_grace_period() is waiting

    with pytest.raises(ProducerFenced):
        access.enter(ProducerGrant("e", EXCLUSIVE, first.topic_epoch))


def test_the_queue_is_bounded() -> None:
    access = ProducerAccess(2, stopped_clock)
    entered(access, "e", EXCLUSIVE)
    entered(access, "a", WAIT)
    entered(access, "b", WAIT)

    with pytest.raises(ProducerBusy, match="too many producers are waiting"):
        access.enter(ProducerGrant("c", WAIT))


class AccessMachine(RuleBasedStateMachine):
    """Anybody comes and goes in any order, and owners change; what was promised holds."""

    def __init__(self) -> None:
        super().__init__()
        self.access = ProducerAccess(5, stopped_clock)
        self.inside: set[ProducerGrant] = set()
        self.queue: list[ProducerGrant] = []
        self.granted: list[ProducerGrant] = []
        self.epochs: list[int] = []
        self.told: dict[tuple[str, int], int] = {}
        """When each epoch was last known to be its producer's alone; others came later."""
        self.others_came = 0

    def _changed(self, work: Callable[[], ProducerGrant | None]) -> None:
        promoted = work()
        if promoted is not None:
            assert promoted is self.queue.pop(0), "in the order of their coming"
            self._granted(promoted)

    def _granted(self, grant: ProducerGrant) -> None:
        assert not self.inside, "alone"
        assert grant.topic_epoch > max(self.epochs, default=0), "above all before"
        self.epochs.append(grant.topic_epoch)
        self.granted.append(grant)
        self.inside = {grant}
        self.others_came += 1
        self.told[grant.name, grant.topic_epoch] = self.others_came

    @rule(name=st.sampled_from("abc"), mode=st.sampled_from(AccessMode))
    def comes(self, name: str, mode: AccessMode) -> None:
        grant = ProducerGrant(name, mode)
        try:
            found = self.access.enter(grant)
        except ProducerBusy:
            assert mode is not FENCING
            return
        match found.decision:
            case AccessDecision.GRANTED:
                assert set(found.fenced) == self.inside | set(self.queue)
                assert not found.fenced or mode is FENCING
                self.inside, self.queue = set(), []
                self._granted(grant)
            case AccessDecision.QUEUED:
                self.queue.append(grant)
            case AccessDecision.ADMITTED:
                assert all(one.mode is SHARED for one in self.inside)
                self.inside.add(grant)
                self.others_came += 1
            case other:
                raise AssertionError(other)

    @precondition(lambda self: self.granted)
    @rule(which=st.integers(1, 3))
    def comes_back(self, which: int) -> None:
        before = self.granted[-min(which, len(self.granted))]
        again = ProducerGrant(before.name, before.mode, before.topic_epoch)
        try:
            found = self.access.enter(again)
        except ProducerFenced:
            return
        assert found.decision is AccessDecision.REGAINED
        assert again.topic_epoch == self.epochs[-1]
        assert self.told[again.name, again.topic_epoch] == self.others_came, "nobody in between"
        assert self.inside == set(found.fenced)
        self.inside = {again}

    @precondition(lambda self: self.inside or self.queue)
    @rule(which=st.integers(0, 9), permanently=st.booleans())
    def leaves(self, which: int, permanently: bool) -> None:
        there = [*sorted(self.inside, key=lambda one: one.name), *self.queue]
        grant = there[which % len(there)]
        self.inside.discard(grant)
        if grant in self.queue:
            self.queue.remove(grant)
        self._changed(lambda: self.access.leave(grant, permanently=permanently))

    @rule()
    def the_owner_changes(self) -> None:
        self.access = at_the_next_owner(self.access)
        self.inside, self.queue = set(), []

    @rule()
    def time_is_up(self) -> None:
        self._changed(self.access.end_grace_period)

    @invariant()
    def exclusive_is_alone(self) -> None:
        exclusive = [one for one in self.inside if one.mode is not SHARED]
        assert not exclusive or len(self.inside) == 1
        assert self.access.waiting == len(self.queue)
        assert (self.access.holder in self.inside) == bool(exclusive)
        assert self.access.epoch == max(self.epochs, default=0)
        assert not self.queue or self.access.state in (
            AccessState.SHARED,
            AccessState.HELD,
            AccessState.EXPECTED,
        )


AccessMachine.TestCase.settings = settings(max_examples=200, stateful_step_count=40, deadline=None)
TestAccessMachine = pytest.mark.extended(AccessMachine.TestCase)
