"""A pytest plug-in: skips tests that need a missing system program, and names those programs."""

import os
import shutil
from collections import Counter
from typing import NoReturn

import pytest

MISSING = "missing program: "


def find(name: str) -> str | None:
    """Find a program on the PATH or in /usr/sbin, which only root has on its PATH."""
    return shutil.which(name, path=f"{os.environ.get('PATH', '')}{os.pathsep}/usr/sbin")


def needs(*names: str) -> pytest.MarkDecorator:
    missing = [name for name in names if not find(name)]
    return pytest.mark.skipif(bool(missing), reason=MISSING + ", ".join(missing))


def skip_for(*names: str) -> NoReturn:
    pytest.skip(MISSING + ", ".join(names))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--require-programs",
        action="store_true",
        help="fail if a test was skipped for a missing system program",
    )


def _skipped_by_program(config: pytest.Config) -> Counter[str]:
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    reasons = [report.longrepr[2] for report in reporter.stats.get("skipped", ())]
    return Counter(
        name
        for reason in reasons
        if MISSING in reason
        for name in reason.partition(MISSING)[2].split(", ")
    )


def pytest_sessionfinish(session: pytest.Session) -> None:
    required = session.config.getoption("--require-programs")
    if required and not session.exitstatus and _skipped_by_program(session.config):
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_unconfigure(config: pytest.Config) -> None:
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter and (skipped := _skipped_by_program(config)):
        names = ", ".join(f"{name} ({count})" for name, count in sorted(skipped.items()))
        reporter.write_line(f"Tests were skipped for missing programs: {names}.", yellow=True)
        reporter.write_line("CONTRIBUTING.md says how to install them.")
