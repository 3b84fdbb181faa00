"""Range reads: failover, striping, and which responses count as certain (R15, R16)."""

from dataclasses import replace
from itertools import islice

import pytest

from ledger.quorum import Quorums
from ledger.reader import BookieRead, RangeRead
from ledger.wire import ReadReply, Status
from magnetar.errors import EntryNotFound, EntryUnknown
from magnetar.ids import EntryId
from metadata.ledgers import Fragment, LedgerMetadata
from tests.ledger.cores import bookies, metadata, stored


def found(sent: BookieRead, count: int | None = None) -> ReadReply:
    return ReadReply(Status.OK, tuple(map(stored, islice(sent.request.entry_ids(), count))))


def read(
    first: int,
    last: int,
    max_entries: int = 100,
    max_bytes: int = 1000,
    record: LedgerMetadata | None = None,
    fitting_entries: int = 0,
) -> RangeRead:
    return RangeRead(
        record or metadata("a", "b", "c"),
        EntryId(first),
        EntryId(last),
        max_entries,
        max_bytes,
        fitting_entries,
    )


def numbers(core: RangeRead) -> list[int]:
    return [entry.entry_id for entry in core.result()]


def test_one_bookie_serves_a_whole_range() -> None:
    core = read(0, 9)
    (sent,) = core.begin()
    assert sent.request.max_entries == 10
    assert core.on_reply(sent, found(sent)) == []
    assert core.finished and numbers(core) == list(range(10))


def test_never_beyond_what_is_confirmed() -> None:
    core = read(5, 7)
    (sent,) = core.begin()
    core.on_reply(sent, ReadReply(Status.OK, tuple(map(stored, range(5, 15)))))
    assert numbers(core) == [5, 6, 7]


def test_a_silent_bookie_is_passed_over() -> None:
    core = read(0, 3)
    (first,) = core.begin()
    (second,) = core.on_reply(first, ReadReply(Status.UNKNOWN))
    assert second.bookie != first.bookie
    core.on_reply(second, found(second))
    assert numbers(core) == [0, 1, 2, 3]


def test_suspects_are_tried_last() -> None:
    (sent,) = read(0, 3).begin()
    (other,) = read(0, 3).begin(suspects=(sent.bookie,))
    assert other.bookie != sent.bookie


def test_denied_by_the_whole_write_set_is_not_found() -> None:
    core = read(0, 0)
    reads = core.begin()
    while reads:
        reads = core.on_reply(reads[0], ReadReply(Status.NO_ENTRY))
    with pytest.raises(EntryNotFound):
        core.result()


def test_one_uncertain_response_leaves_it_unknown() -> None:
    core = read(0, 0)
    reads = core.begin()
    for status in (Status.NO_ENTRY, Status.UNKNOWN, Status.NO_LEDGER):
        reads = core.on_reply(reads[0], ReadReply(status))
    with pytest.raises(EntryUnknown):
        core.result()


def test_a_short_response_is_a_short_result() -> None:
    core = read(0, 9)
    (sent,) = core.begin()
    core.on_reply(sent, found(sent, 4))
    assert core.finished and numbers(core) == [0, 1, 2, 3]


def test_entries_are_read_in_their_own_fragment() -> None:
    fragments = (
        Fragment(EntryId(0), bookies("a", "b", "c")),
        Fragment(EntryId(5), bookies("d", "e", "f")),
    )
    core = read(3, 9, record=metadata("a", "b", "c", fragments=fragments))
    (sent,) = core.begin()
    assert sent.bookie in ("a", "b", "c") and sent.request.max_entries == 2
    (late,) = read(5, 9, record=metadata("a", "b", "c", fragments=fragments)).begin()
    assert late.bookie in ("d", "e", "f")


STRIPED = metadata("a", "b", "c", "d", "e", sizes=Quorums(5, 2, 2))


def test_a_striped_read_ends_with_the_run_of_its_bookie() -> None:
    core = read(3, 99, record=replace(STRIPED, stripe_entries=10))
    (first,) = core.begin()
    (second,) = core.on_reply(first, ReadReply(Status.UNKNOWN))
    assert (first.bookie, first.request.max_entries) == ("b", 17)
    assert (second.bookie, second.request.max_entries) == ("a", 7)


def test_a_scattered_read_asks_for_each_entry_once() -> None:
    core = read(0, 99, record=STRIPED, fitting_entries=10)
    reads = core.begin()
    asked = {sent.bookie: [*sent.request.entry_ids()] for sent in reads}
    assert asked == {"b": [0, 1, 5, 6], "d": [2, 3, 7, 8], "a": [4, 9]}
    for sent in reversed(reads):
        assert not core.finished
        core.on_reply(sent, found(sent))
    assert core.finished and numbers(core) == list(range(10))


def test_a_scattered_read_ends_at_its_first_gap() -> None:
    core = read(0, 99, record=STRIPED, fitting_entries=10)
    for sent in core.begin():
        core.on_reply(sent, found(sent, 3))
    assert core.finished and numbers(core) == list(range(6))


@pytest.mark.parametrize(("max_bytes", "expected"), [(3, [0, 1, 2]), (0, [0])])
def test_bytes_bound_a_scattered_read_but_never_below_one_entry(max_bytes, expected) -> None:
    core = read(0, 99, max_bytes=max_bytes, record=STRIPED, fitting_entries=10)
    for sent in core.begin():
        core.on_reply(sent, found(sent))
    assert numbers(core) == expected


def test_the_absence_of_later_entries_says_nothing_about_the_first() -> None:
    core = read(0, 99, record=STRIPED, fitting_entries=10)
    first, *later = core.begin()
    for sent in later:
        core.on_reply(sent, ReadReply(Status.NO_ENTRY))
    second, *_ = core.on_reply(first, ReadReply(Status.UNKNOWN))
    core.on_reply(second, ReadReply(Status.UNKNOWN))
    assert core.finished
    with pytest.raises(EntryUnknown):
        core.result()


def test_a_slow_bookie_is_awaited_if_it_has_the_only_copy() -> None:
    core = read(0, 0)
    (slow,) = core.begin()
    reads = core.speculate()
    while reads:
        reads = core.on_reply(reads[0], ReadReply(Status.NO_ENTRY))
    assert not core.finished
    core.on_reply(slow, found(slow))
    assert numbers(core) == [0]
