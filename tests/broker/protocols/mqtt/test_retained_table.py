"""The table of retained messages and the format of its runs, without a broker."""

import random
from pathlib import Path

import pytest

from broker.features.mqtt.retained.keys import Pattern, key_of, topic_of
from broker.features.mqtt.retained.runs import Row, Run, RunBuilder, RunPage, summaries_in
from broker.features.mqtt.retained.table import NotLoaded, Recent, RetainedTable
from broker.features.mqtt.state.records import Retained
from magnetar.errors import CorruptRecord
from metadata.retained import RetainedRun
from tests.broker.protocols.mqtt.topic_filters import FILTERS, TOPICS, matches

GOLDEN = Path(__file__).parents[2] / "golden" / "retained_run.v1.hex"


def entries_of(rows, block_bytes: int) -> list[bytes]:
    builder = RunBuilder(block_bytes)
    return [data for row in rows for data in builder.add(row)] + [*builder.finish()]


class Table(RetainedTable):
    """Keeps its runs in memory, and counts the entries that it reads."""

    def __init__(self) -> None:
        super().__init__()
        self.entries, self.reads = {}, 0

    def flush(self, block_bytes: int) -> None:
        recent, self.recent = self.recent, Recent()
        entries = entries_of(sorted(recent.rows.values()), block_bytes)
        pages = [x for data in entries if data[4:5] == b"I" for x in summaries_in(data)]
        run = Run(RetainedRun(0, 0, 0, 0, 0, recent.added_messages, 0), pages)
        self.entries[run] = entries
        self.set_runs([*self.runs, run], 1)

    def loading(self, call, *arguments):
        for _ in range(2):
            try:
                return call(*arguments)
            except NotLoaded as missing:
                for place in [one for one in missing.places if self.cached(one) is None]:
                    data = self.entries[place.run][place.entry]
                    self.cache(place, RunPage(data) if place.is_page else data, 1 << 30)
                    self.reads += 1
        return call(*arguments)

    def matching(self, topic_filter: str) -> list[tuple[str, bytes]]:
        pattern, start, keys = Pattern(topic_filter), "", []
        for _ in range(10_000):
            found, start = self.loading(self.search, pattern, start)
            keys += found
            if start is None:
                rows = filter(None, (self.loading(self.get, one) for one in keys))
                return [(topic_of(one.key), one.message) for one in rows]
        raise AssertionError("the search does not end")


@pytest.mark.parametrize("runs", [0, 3])
def test_a_search_equals_a_regular_expression_over_the_latest_messages(runs):
    chance, table, latest = random.Random(runs), Table(), {}
    topics = [*TOPICS, "a-b", "a-b/a", "a b/b", "é/a", "a/a!", "aa"]
    for ordinal in range(1, 801):
        topic, message = chance.choice(topics), chance.choice((b"", *[b"%d" % ordinal] * 3))
        table.apply(Retained(topic, ordinal, message))
        latest[topic] = message
        if ordinal % 200 == 0 and len(table.runs) < runs:
            table.flush(block_bytes=40)
    kept = sorted(((x, y) for x, y in latest.items() if y), key=lambda one: one[0].split("/"))

    assert table.messages == len(kept)
    for one in FILTERS:
        assert table.matching(one) == [pair for pair in kept if matches(one, pair[0])], one


@pytest.mark.parametrize(
    ("topic_filter", "found", "reads"),
    [("1/0700", 1, 2), ("2/#", 2_000, 80), ("+/0700", 3, 12), ("+/+/none", 0, 13)],
)
def test_a_search_reads_neither_pages_nor_payloads_that_it_can_skip(topic_filter, found, reads):
    table = Table()
    for number in range(6_000):
        table.apply(Retained(f"{number % 3}/{number // 3:04}", number, bytes(1_000)))
    table.flush(block_bytes=32 << 10)

    assert len(table.matching(topic_filter)) == found
    assert table.reads <= reads


def test_a_golden_run_is_read_and_written_as_ever():
    rows = [Row(key_of("a/b"), 7, 0, b"first"), Row("c", 2**40, 2**41, b"two"), Row("é", 9, 0, b"")]
    stored = [*map(bytes.fromhex, GOLDEN.read_text().split())]
    *values, page, index = stored

    [summary] = summaries_in(index)

    assert RunPage(page).rows(0, values) == rows
    assert (summary.last_key, summary.entry, summary.expires_ms) == ("é", len(values), 2**41)
    assert entries_of(rows, 10) == stored
    with pytest.raises(CorruptRecord, match="upgrade this broker"):
        RunPage(page[:3] + b"\2" + page[4:])
