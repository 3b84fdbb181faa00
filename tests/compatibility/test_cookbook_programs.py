"""The programs in the last release's cookbook and its pages in detail run with this tree."""

import re
import sys

import pytest

from tests import releases
from tests.compatibility.mixed import PREVIOUS
from tests.documented_programs import run, url

__all__ = ["url"]


@pytest.mark.slow
@pytest.mark.timeout(1_800)
def test_each_program_still_runs(url, tmp_path):
    releases.extract(releases.COMMITS[PREVIOUS], tmp_path, "docs")
    programs = {
        tmp_path / f"{page.parent.name}_{page.stem}_{number}.py": program
        for folder in ("cookbook", "reference/behaviour")
        for page in sorted(tmp_path.glob(f"docs/{folder}/*.md"))
        for number, program in enumerate(
            re.findall(r"^```python\n(.*?)^```", page.read_text(), re.S | re.M)
        )
    }

    assert len(programs) == 33
    for file, program in programs.items():
        file.write_text(program)
        run(sys.executable, "-W", "error", str(file), url=url)
