"""Test files stay independent, so that each can be changed, moved or deleted alone."""

import re
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
IMPORT = re.compile(r"(?:from (?:tests|\.)[\w.]* import |import tests\.)(?:\([^)]*\)|.*)")


def test_nothing_imports_a_test_file():
    found = [
        f"{path.relative_to(REPOSITORY)}: {statement}"
        for folder in ("tests", "bench", "demo", "scripts")
        for path in (REPOSITORY / folder).rglob("*.py")
        for statement in IMPORT.findall(path.read_text())
        if re.search(r"\btest_\w", statement)
    ]

    assert not found, "move what is shared to a module beside the tests:\n" + "\n".join(found)
