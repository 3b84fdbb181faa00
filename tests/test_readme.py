"""The examples of both README files, run as they are written against a standalone server."""

from __future__ import annotations

import sys

import pytest

from tests.documented_programs import EXAMPLES, URL_IN_README, run, url

__all__ = ["url"]


@pytest.mark.parametrize("example", EXAMPLES, ids=range(len(EXAMPLES)))
def test_python_example_runs(example: str, url: str) -> None:
    assert URL_IN_README in example

    run(sys.executable, "-W", "error", "-c", example.replace(URL_IN_README, url), url=url)


def test_what_was_produced_is_consumed(url: str) -> None:
    magnetar = (sys.executable, "-m", "magnetar")

    run(*magnetar, "produce", "lines", "-f", "-", url=url, given="one\ntwo\nthree\n")
    printed = run(*magnetar, "consume", "lines", "-s", "printer", "-n", "3", url=url)

    assert printed.splitlines() == ["one", "two", "three"]
