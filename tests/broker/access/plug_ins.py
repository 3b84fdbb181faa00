"""Installs the plug-in that a section of the manual shows.

Its module is fenced as `py`, because test_cookbook.py runs `python` blocks as whole programs.
"""

import re
import tomllib
from pathlib import Path

DOCS = Path(__file__).parents[3] / "docs"


def install(page: str, heading: str, folder: Path, monkeypatch) -> None:
    section = (DOCS / page).read_text().partition(heading)[2].partition("\n## ")[0]
    blocks = dict(re.findall(r"^```(\w+)\n(.*?)^```", section, re.S | re.M))
    assert len(blocks["py"].splitlines()) <= 50
    ((group, points),) = tomllib.loads(blocks["toml"])["project"]["entry-points"].items()
    ((name, target),) = points.items()
    module = target.partition(":")[0]
    (folder / f"{module}.py").write_text(blocks["py"])
    (installed := folder / f"{module}-1.dist-info").mkdir()
    (installed / "METADATA").write_text(f"Name: {name}\nVersion: 1\n")
    (installed / "entry_points.txt").write_text(f"[{group}]\n{name} = {target}\n")
    monkeypatch.syspath_prepend(folder)
