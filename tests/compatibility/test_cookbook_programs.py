"""The programs in the last release's cookbook run with this tree's SDK and server."""

from __future__ import annotations

import re
import sys

import pytest

from tests import releases
from tests.documented_programs import run, url

__all__ = ["url"]


@pytest.mark.slow
@pytest.mark.timeout(1_800)
def test_each_program_still_runs(url, tmp_path):
    releases.extract(releases.COMMITS["0.5.0"], tmp_path, "docs/cookbook")
    programs = {
        tmp_path / f"{page.stem}_{number}.py": program
        for page in sorted(tmp_path.glob("docs/cookbook/*.md"))
        if page.name != "two_sites.md"  # its program needs two clusters
        for number, program in enumerate(
            re.findall(r"^```python\n(.*?)^```", page.read_text(), re.S | re.M)
        )
    }

    assert len(programs) > 40
    for file, program in programs.items():
        file.write_text(program)
        run(sys.executable, "-W", "error", str(file), url=url)
