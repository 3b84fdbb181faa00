"""python -m tests.interop.go_suite [--record-baseline] [PATTERN]

Many of the Go client's tests wait for a fixed time, so one that fails runs once more, against
either server. Tests that start containers are never run. The tests connect anonymously, so the
server only logs what it would refuse.
"""

import argparse
import re
import shutil
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Final

from bench.peers.servers import pulsar
from server.local.commands import ROOT
from tests.interop import network
from tests.interop.go_suite import servers, suite, verdict

LIMIT_S: Final = 180
OFFLINE_LIMIT_S: Final = 75


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.interop.go_suite")
    parser.add_argument("pattern", nargs="?", default="", help="run the tests that match")
    parser.add_argument("--server", choices=("magnetar", "pulsar"), default="magnetar")
    parser.add_argument("--record-baseline", action="store_true", help="run all against Pulsar")
    parser.add_argument("--jobs", type=int, default=12, help="tests that run at the same time")
    parser.add_argument("--logs", type=Path, default=ROOT / "build" / "interop")
    options = parser.parse_args()
    with_pulsar = options.record_baseline or options.server == "pulsar"
    if not network.is_isolated():
        suite.build()
        if with_pulsar:
            pulsar.download_server()
        return network.run_isolated("-m", __package__, *sys.argv[1:])
    running = servers.running_pulsar if with_pulsar else servers.running_magnetar
    logs = options.logs.resolve() / ("pulsar" if with_pulsar else "magnetar")
    shutil.rmtree(logs, ignore_errors=True)

    if options.record_baseline:
        passed = _run(running, suite.names(), logs, options.jobs, set())
        offline = suite.run(sorted(passed), logs / "offline", 64, OFFLINE_LIMIT_S)
        verdict.write_baseline(passed, offline)
        print(f"{len(passed)} of {len(suite.names())} pass, {len(offline)} also without a broker")
        return 0

    baseline = {
        name: needs_broker
        for name, needs_broker in verdict.read_baseline().items()
        if re.search(options.pattern, name)
    }
    if not baseline:
        parser.error(f"no test of {verdict.BASELINE.name} matches {options.pattern!r}")
    expected, tolerated = verdict.read_expected_failures()
    if with_pulsar:
        expected = set()
    passed = _run(running, list(baseline), logs, options.jobs, expected)
    summary, problems = verdict.judge(
        baseline, passed, expected, tolerated, whole=not options.pattern
    )
    print(*problems, *summary, f"The output of each test is in {logs}", sep="\n")
    return 1 if problems else 0


def _run(
    running: Callable[[Path], AbstractContextManager[None]],
    tests: Sequence[str],
    logs: Path,
    jobs: int,
    expected: set[str],
) -> set[str]:
    """Many tests wait for a fixed time, so those that fail get a second, quieter run."""
    passed: set[str] = set()
    for attempt, at_once in (("first", jobs), ("second", max(1, jobs // 4))):
        if not tests:
            break
        print(f"The {attempt} run, against a new server: {len(tests)} tests", flush=True)
        with tempfile.TemporaryDirectory(prefix="interop-") as folder:
            (logs / attempt).mkdir(parents=True)
            try:
                with running(Path(folder)):
                    passed |= suite.run(tests, logs / attempt, at_once, LIMIT_S)
            finally:
                for log in Path(folder).glob("*.log"):
                    shutil.copy(log, logs / attempt)
        tests = [name for name in tests if name not in passed and name not in expected]
    return passed


if __name__ == "__main__":
    sys.exit(main())
