"""Why groups rebalance, and when that is a problem."""

from functools import partial
from types import SimpleNamespace

import pytest

from broker.features.groups.activity import Cause, GroupActivity, repeated_departures
from broker.features.groups.api import (
    JOINING,
    Caller,
    Heartbeat,
    Join,
    MemberInfo,
    SubscribedTopic,
    Wanted,
)
from broker.features.groups.assigned_group import AssignedGroup
from broker.features.groups.group import Group
from broker.features.groups.records import GroupStored
from broker.service.doctor.group_rules import keeps_rebalancing
from broker.service.doctor.hold_rules import of_holds
from broker.settings import GroupLimits
from magnetar.admin.topic_values import GroupMemberStats, GroupStats, HoldStats, TopicStats

LIMITS = GroupLimits(initial_rebalance_delay_s=0)


def member(name: str, member_id: str = "", session_ms: int = 45_000) -> MemberInfo:
    return MemberInfo(member_id, "", name, "/10.0.0.7", session_ms, 300_000, {"range": b""})


class Log:
    def __init__(self) -> None:
        self.now_s = 1_000.0
        clock = SimpleNamespace(
            monotonic_s=lambda: self.now_s, wall_ms=lambda: int(self.now_s * 1000)
        )
        self.activity = GroupActivity(clock, 45)
        self.note = partial(self.activity.note, "g")

    def add(self, cause: Cause, name: str, after_s: float = 1) -> None:
        self.now_s += after_s
        self.note(cause, member(name, name), "")

    def events(self) -> list[tuple[str, str]]:
        return [(one.client_id, one.reason) for one in reversed(self.activity.rebalances("g"))]

    def repeated(self):
        return repeated_departures(self.activity.rebalances("g"), int(self.now_s * 1000))


def test_a_classic_group_notes_why_each_member_has_gone():
    log = Log()
    group = Group(GroupStored("g"), LIMITS, lambda _, done: None, 0, log.note)

    def join(name: str, now_s: float, session_ms: int = 45_000) -> None:
        group.join(Join(member(name, "", session_ms), "consumer"), name, lambda _: None, now_s)

    join("silent", 0)
    group.advance(46)
    join("busy", 50, 1_000_000)
    join("java", 51)
    group.advance(352)
    group.leave(Caller("java"), 353, "consumer poll timeout has expired.")
    join("closed", 354)
    group.leave(Caller("closed"), 355, "the consumer is being closed")

    assert [one for one in log.events() if one[1] != "joined the group"] == [
        ("silent", "sent no heartbeat within session.timeout.ms (45,000 ms)"),
        ("busy", "did not poll within max.poll.interval.ms (300,000 ms)"),
        ("java", "did not poll within max.poll.interval.ms (300,000 ms)"),
        ("closed", "left the group (the consumer is being closed)"),
    ]


def test_an_assigned_group_notes_why_each_member_has_gone():
    log, topics = Log(), {b"id": SubscribedTopic("t", 2)}
    group = AssignedGroup("g", (), LIMITS, lambda _: None, 0, log.note)

    def beat(name: str, epoch: int, now_s: float) -> int:
        request = Heartbeat(name, "", epoch, name, "/h", 5_000, Wanted(("t",)), topics, None)
        return group.heartbeat(request, now_s).epoch

    epoch = beat("busy", JOINING, 0)
    beat("silent", JOINING, 1)
    beat("busy", epoch, 2)
    group.advance(8)
    group.advance(47)

    assert log.events()[2:] == [
        ("busy", "did not poll within max.poll.interval.ms (5,000 ms)"),
        ("silent", "sent no heartbeat within the brokers' session timeout (45,000 ms)"),
    ]


@pytest.mark.parametrize(
    ("cause", "stays_s", "times", "text"),
    [
        (Cause.POLL_TIMEOUT, 300, 3, "did not poll within max.poll.interval.ms (300,000 ms)"),
        (Cause.SESSION_TIMEOUT, 50, 3, "sent no heartbeat within session.timeout.ms"),
        (Cause.LEFT, 301, 3, "as a client does when it has not polled within max.poll.interval.ms"),
        (Cause.LEFT, 10, 5, "left the group after 10 seconds"),
    ],
)
def test_a_member_that_keeps_going_is_named_until_it_stays(cause, stays_s, times, text):
    log = Log()
    for number in range(times):
        assert not log.repeated()
        log.add(Cause.JOINED, f"m{number}")
        log.add(cause, f"m{number}", stays_s)

    problem = keeps_rebalancing("a/b", "g", log.repeated()).problem

    assert f"member 'm{times - 1}' at 10.0.0.7" in problem
    assert text in problem
    log.add(Cause.JOINED, "fixed", max(2 * stays_s + 3, 61))
    assert not log.repeated()


def test_deployments_and_one_outage_are_no_repeated_rebalances():
    log, names = Log(), range(10)
    for name in names:
        log.add(Cause.JOINED, f"0-{name}")
    for release in (1, 2):
        log.now_s += 400
        for name in names:
            log.add(Cause.LEFT, f"{release - 1}-{name}")
            log.add(Cause.JOINED, f"{release}-{name}")
            assert not log.repeated()
    log = Log()
    for cause in (Cause.JOINED, Cause.SESSION_TIMEOUT):
        for name in names:
            log.add(cause, str(name))
    assert not log.repeated()


@pytest.mark.parametrize(("lag", "codes"), [(5, []), (6, ["group_lags"])])
def test_a_group_is_not_blamed_for_what_a_transaction_holds_back(lag, codes):
    holds = HoldStats("group", "g", lag, 1), HoldStats("transaction", "open", 5, 1)
    group = GroupStats("g", lag, "stable", (GroupMemberStats("m", partitions=(0,)),))
    stats = TopicStats("persistent://a/b/t", groups=(group,), holds=holds)

    assert [one.code for one in of_holds(stats, 100_000)] == codes
