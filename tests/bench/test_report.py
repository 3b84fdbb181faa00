"""The report of benchmark results."""

import json
from pathlib import Path

import pytest

from bench.percentiles import latencies_ms, medians
from bench.report import Measured, Row, Target, as_json, as_markdown, write

ROW = Row(
    "row", "a row", None,
    (Target("through_per_s", minimum=60), Target("p99_ms", maximum=5)),
)  # fmt: skip


def test_medians_are_taken_figure_by_figure() -> None:
    runs = [{"a": 1.0, "b": 9.0}, {"a": 3.0}, {"a": 2.0, "b": 7.0}]

    assert medians(runs) == {"a": 2.0, "b": 8.0}


def test_percentiles_are_in_milliseconds() -> None:
    figures = latencies_ms([number / 1000 for number in range(1, 101)])

    assert (figures["p50_ms"], figures["p99_ms"], figures["max_ms"]) == (51.0, 100.0, 100.0)


def test_percentiles_of_nothing_are_refused() -> None:
    with pytest.raises(ValueError):
        latencies_ms([])


def test_a_missing_figure_is_not_called_met() -> None:
    measured = Measured(ROW, magnetar=(), failure="failed: why")

    assert [measured.verdict(target) for target in ROW.targets] == ["not measured"] * 2
    assert "failed: why" in as_markdown([measured], {})


def test_the_report_names_every_target_and_can_be_read_by_programs() -> None:
    measured = Measured(ROW, ({"through_per_s": 50.0, "p99_ms": 7.0},))

    text = as_markdown([measured], {"cores": 2})
    parsed = json.loads(as_json([measured], {"cores": 2}, {}))

    assert "| a row | through_per_s | 50 | ≥ 60 | no |" in text
    assert "| a row | p99_ms | 7 | ≤ 5 | no |" in text
    assert [target["met"] for target in parsed["rows"][0]["targets"]] == ["no", "no"]


def test_only_the_raw_data_is_written(tmp_path: Path) -> None:
    write(tmp_path, "run", [Measured(ROW, ({"through_per_s": 50.0},))], {})

    assert [path.name for path in tmp_path.iterdir()] == ["run.json"]


def test_large_figures_are_shown_without_an_exponent() -> None:
    assert "rate 1,500,680" in as_markdown([Measured(ROW, ({"rate": 1_500_680},))], {})
