"""The benchmark of features."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench.features.catalog import ROWS, choose
from bench.features.report import CURRENT, as_markdown
from bench.features.rocketmq import ROWS as ROCKETMQ_ROWS
from bench.features.systems import Tree
from bench.peers.servers.magnetar import LAST_RELEASE
from server.local.commands import ROOT, tree_environment
from tests.releases import skip_without_git


def runs_at(*rates: float, server_us: float = 4) -> list[dict[str, float]]:
    return [{"per_s": rate, "server_us": server_us, "client_us": 1} for rate in rates]


def test_a_pattern_chooses_its_rows_and_their_plain_paths() -> None:
    assert [row.name for row in choose(["amqp-g*"])] == ["amqp-to-amqp", "amqp-get"]
    assert {row.plain for row in ROWS.values()} <= {None, *ROWS}


def test_the_report_has_the_largest_gap_first_and_marks_what_became_slower() -> None:
    runs = {
        "amqp-to-amqp": {CURRENT: runs_at(900, 1_000, 5_000), "old": runs_at(1_000)},
        "amqp-get": {
            CURRENT: [*runs_at(100), {"failure": "why"}],
            "old": runs_at(125, server_us=8),
            "RabbitMQ": runs_at(300, server_us=2),
        },
    }

    text = as_markdown(choose(["amqp-get"]), runs, "old")

    lines = [" ".join(line.replace("|", " ").split()) for line in text.splitlines()]
    assert lines[2:4] == [
        "amqp-get amqp-to-amqp 10.0 100 4.00 1.00 message 0.80 0.50 SLOWER",
        "amqp-to-amqp 1,000 4.00 1.00 message 1.00 1.00",
    ]
    assert "amqp-get RabbitMQ 3.00 100 300 4.00 2.00" in lines
    assert lines[-1] == "amqp-get failed on current: why"


@pytest.mark.extended
def test_a_row_runs_beside_the_last_release(tmp_path: Path) -> None:
    skip_without_git(LAST_RELEASE[1])
    output = tmp_path / "runs.json"
    command = [
        sys.executable,
        "-m",
        "bench.features",
        "sdk-await",
        "--rounds=1",
        "--output",
        output,
    ]

    printed = subprocess.check_output(command, cwd=ROOT, text=True)

    runs = json.loads(output.read_text())["runs"]["sdk-await"]
    assert [*runs] == [CURRENT, LAST_RELEASE[1]]
    assert all(run["per_s"] and run["server_us"] and run["client_us"] for (run,) in runs.values())
    assert "| sdk-await |" in printed


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_every_row_runs_also_after_one_that_fails(tmp_path: Path) -> None:
    """RocketMQ's rows refuse to run outside a network namespace."""
    with ExitStack() as stack:
        tree = Tree(stack, tmp_path, tree_environment())
        runs = {name: tree.measure(row, row.setup) for name, row in ROWS.items()}

    failed = {name: run["failure"] for name, run in runs.items() if "failure" in run}
    assert [*failed] == [row.name for row in ROCKETMQ_ROWS], failed
