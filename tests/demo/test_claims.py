"""The checks behind the demonstration's claims can fail."""

from dataclasses import replace

from demo.steps import is_striped, stayed
from demo.stream import Delayed, Kill
from magnetar.admin.placement_values import FragmentPlacement, LedgerPlacement


def ledgers(entries: int, bookies: str) -> list[LedgerPlacement]:
    fragment = FragmentPlacement(first_entry=0, entries=entries, bookies=tuple(bookies))
    return [LedgerPlacement(1, -1, "messages", "open", entries, 0, fragments=(fragment,))]


def test_whole_or_missing_copies_are_no_stripes():
    assert is_striped(90, [60, 60, 60])
    assert not is_striped(90, [90, 90, 0])
    assert not is_striped(90, [30, 30, 30])


def test_a_fragment_may_only_grow():
    assert stayed(ledgers(5, "abc"), ledgers(9, "abc"))
    assert not stayed(ledgers(5, "abc"), ledgers(5, "abd"))
    assert not stayed(ledgers(5, "abc"), ledgers(4, "abc"))
    assert not stayed([], [])


def test_a_delayed_message_must_wait_across_the_kill_and_arrive_once():
    kill = Kill("broker-1", "owner broker", pid=1, at_s=2, at_flight=1)
    delayed = Delayed(due_s=5, arrived_s=6, copies_in_log=1)

    assert delayed.survived(kill)
    for change in {"due_s": 1}, {"arrived_s": 4}, {"arrived_s": None}, {"copies_in_log": 2}:
        assert not replace(delayed, **change).survived(kill)
