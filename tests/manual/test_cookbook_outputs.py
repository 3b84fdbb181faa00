"""The cookbook's programs print what their pages show."""

import re
import sys
from pathlib import Path

import pytest

from tests.documented_programs import REPOSITORY, run, url

WITH_OUTPUT = re.compile(r"^```python\n((?:(?!```).)*)```\n\n```text\n(.*?)^```", re.S | re.M)
EXAMPLES = [
    pytest.param(program, shown, id=f"{page.stem}-{number}")
    for page in sorted(REPOSITORY.glob("docs/cookbook/*.md"))
    for number, (program, shown) in enumerate(WITH_OUTPUT.findall(page.read_text()))
]

__all__ = ["url"]


def test_the_examples_are_found() -> None:
    assert len(EXAMPLES) > 20


@pytest.mark.extended
@pytest.mark.parametrize(("program", "shown"), EXAMPLES)
def test_a_program_prints_its_output(program: str, shown: str, url: str, tmp_path: Path) -> None:
    file = tmp_path / "program.py"
    file.write_text(program)

    assert run(sys.executable, str(file), url=url) == shown
