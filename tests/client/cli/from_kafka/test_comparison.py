"""The comparison of a partition with its copy, against a model that knows each record's origin."""

from random import Random

import pytest

from magnetar.cli.from_kafka import comparison
from magnetar.cli.from_kafka.comparison import Compared, Log, Record, compare, translate
from magnetar.cli.from_kafka.files import read_settings, read_state, write_state
from magnetar.errors import InvalidArgument


@pytest.fixture(autouse=True)
def frequent_checkpoints(monkeypatch):
    monkeypatch.setattr(comparison, "CHECKPOINT_RECORDS", 4)


def log_of(records: list[Record], start: int, end: int) -> Log:
    return Log(start, end, lambda low, high: (r for r in records if low <= r.offset < high))


def letters(text: str) -> Log:
    """A letter is a key, in upper case of a tombstone. `.` is a gap, and `_` has expired."""
    records = [
        Record(offset, 1, letter.lower().encode(), b"" if letter.islower() else None, [])
        for offset, letter in enumerate(text)
        if letter.isalpha()
    ]
    return log_of(records, start=text.count("_"), end=len(text))


@pytest.mark.parametrize(
    ("source", "target", "compacts", "missing", "surplus", "stale_keys"),
    [
        ("ab..c.", "abc", False, None, 0, 0),
        ("ab..c.", "abxc", False, None, 1, 0),
        ("abc", "ac", False, 1, 0, 0),
        ("abc", "acb", False, 2, 1, 0),
        ("aaa", "aa", False, 2, 0, 0),
        ("a", "A", False, 0, 0, 0),
        ("____abc", "xabcbc", False, None, 2, 0),
        ("____ab", "abb", False, None, 1, 0),
        ("__aab", "aaaab", False, None, 0, 0),
        ("___", "", False, None, 0, 0),
        (".ba", "aba", True, None, 0, 0),
        (".b.c", "abAc", True, None, 0, 0),
        (".b.c", "abc", True, None, 0, 1),
    ],
)
def test_each_kind_of_difference(source, target, compacts, missing, surplus, stale_keys):
    compared = Compared()
    for _ in range(2):
        result = compare(
            letters(source), letters(target), compared, compacts=compacts, is_whole=True
        )

        assert (result.missing and result.missing.offset) == missing
        assert (result.surplus, result.stale_keys) == (surplus, stale_keys)


@pytest.mark.parametrize("distinct", [True, False])
def test_a_translated_offset_passes_no_unread_record(distinct):
    for seed in range(300):
        random = Random(seed)
        written = [
            Record(offset, offset if distinct else random.randrange(2), b"key", b"", [])
            for offset in range(30)
            if random.random() < 0.8
        ]
        copies = [record._replace(offset=index) for index, record in enumerate(written)]
        target = log_of(copies, start=0, end=len(copies))
        compared = Compared()
        earlier = log_of(written, start=0, end=random.randrange(30))
        compare(earlier, target, compared, compacts=True, is_whole=False)
        deletes = seed % 2
        kept = [record for record in written if not deletes or random.random() < 0.6]
        source = log_of(kept, start=random.randrange(31) * deletes, end=30)

        assert not compare(source, target, compared, compacts=True, is_whole=True).missing
        for offset in range(31):
            exact = sum(record.offset < offset for record in written)
            translated = translate(source, target, compared, offset)

            assert translated <= exact if deletes else translated == exact, (seed, offset)
            if distinct:
                assert not {r.offset for r in written[translated:exact]} & {
                    r.offset for r in source.since(0)
                }


def test_a_saved_comparison_reads_only_what_is_new(tmp_path):
    state = {"orders": Compared()}
    compare(letters("abcdef"), letters("abbcdef"), state["orders"], compacts=False, is_whole=True)
    write_state(tmp_path / "state", state)
    saved = read_state(tmp_path / "state")["orders"]

    result = compare(letters("xxxxxfg"), letters("yyyyyyfg"), saved, compacts=False, is_whole=True)

    assert (result.records, result.surplus, result.missing) == (7, 1, None)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_settings_are_read_and_errors_quote_no_password(tmp_path, encoding):
    file = tmp_path / "settings"
    file.write_text("# a login\r\n\r\n sasl.password = ü=#1 \r\n", encoding)
    assert read_settings(file) == {"sasl.password": "ü=#1"}

    file.write_text("sasl.password hunter2", encoding)
    for read in (read_settings, read_state):
        with pytest.raises(InvalidArgument) as raised:
            read(file)
        assert "hunter2" not in str(raised.value)
