"""The examples of both README files, run as they are written against a standalone server."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from tests.documented_programs import EXAMPLES, READMES, URL_IN_README, run, url

__all__ = ["url"]


def run_python(example: str, url: str) -> str:
    assert URL_IN_README in example
    return run(sys.executable, "-W", "error", "-c", example.replace(URL_IN_README, url), url=url)


def test_the_quick_start_prints_what_each_sample_has_sent(url: str) -> None:
    shell = re.findall(r"^In another terminal.*\n\n((?:    .*\n)+)", READMES, re.M)[0]
    activate = f'PATH="{Path(sys.executable).parent}:$PATH"\n'

    assert run("bash", "-ec", activate + shell, url=url).splitlines()[-3:] == [
        "one",
        "two",
        "three",
    ]
    assert run_python(EXAMPLES[0], url).startswith("b'hello' ")


@pytest.mark.parametrize("example", EXAMPLES[1:], ids=range(1, len(EXAMPLES)))
def test_python_example_runs(example: str, url: str) -> None:
    run_python(example, url)
