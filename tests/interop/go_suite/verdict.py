"""Compares a run with the tests that pass against Pulsar, and with the expected failures."""

import tomllib
from collections.abc import Mapping, Set
from pathlib import Path
from typing import Final

BASELINE: Final = Path(__file__).with_name("baseline.txt")
EXPECTED_FAILURES: Final = Path(__file__).with_name("expected_failures.toml")
REQUIRED_SHARE: Final = 0.9
_HEADER: Final = """\
# The tests that pass against Pulsar. `offline` marks those that also pass without a broker.
# Written by `python -m tests.interop.go_suite --record-baseline`.
"""


def read_baseline() -> dict[str, bool]:
    """Return whether each test needs a broker."""
    lines = [line.split() for line in BASELINE.read_text().splitlines() if line[0] != "#"]
    return {name: not marks for name, *marks in lines}


def write_baseline(passed: Set[str], offline: Set[str]) -> None:
    lines = (f"{name} offline\n" if name in offline else f"{name}\n" for name in sorted(passed))
    BASELINE.write_text(_HEADER + "".join(lines))


def read_expected_failures() -> tuple[set[str], set[str]]:
    """Return the tests that must fail, and those that may."""
    tables = tomllib.loads(EXPECTED_FAILURES.read_text())
    return set(tables["always"]), set(tables["on_a_busy_machine"])


def judge(
    baseline: Mapping[str, bool],
    passed: Set[str],
    expected: Set[str],
    tolerated: Set[str],
    *,
    whole: bool,
) -> tuple[list[str], list[str]]:
    """Return the summary and the problems. The share must be reached only by the `whole` suite."""
    summary, problems = [], []
    for kind, tests in (
        ("tests", [*baseline]),
        ("tests that need a broker", [name for name in baseline if baseline[name]]),
    ):
        if tests:
            share = (count := len(passed & set(tests))) / len(tests)
            summary.append(f"{count} of {len(tests)} {kind} pass ({share:.1%})")
            if whole and share < REQUIRED_SHARE:
                problems.append(f"fewer than {REQUIRED_SHARE:.0%} of the {kind} pass")
    for name in baseline:
        if name not in passed and name not in expected | tolerated:
            problems.append(f"{name} failed")
        elif name in passed and name in expected:
            problems.append(f"{name} passed; remove it from {EXPECTED_FAILURES.name}")
    return summary, problems
