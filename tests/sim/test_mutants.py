"""Every mutant can be planted, and the result is valid Python without undefined names."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim import rare_mutants
from tests.sim.mutant_catalog import CATALOG
from tests.sim.mutants import ROOT, copy_tree, plant

pytestmark = pytest.mark.extended


def test_every_mutant_can_be_planted_into_a_copy(tmp_path: Path) -> None:
    copy_tree(tmp_path)
    (planted := tmp_path / "planted").mkdir()

    for mutant in CATALOG:
        files = {tmp_path / change.file for change in mutant.changes}
        shipped = {path: path.read_text() for path in files}
        assert plant(mutant, tmp_path) == "", mutant.name
        for path, text in shipped.items():
            assert path.read_text() != text, mutant.name
            compile(path.read_text(), str(path), "exec")
            (planted / f"{mutant.name}.{path.name}").write_text(path.read_text())
            path.write_text(text)

    # A NameError would make a seed fail, without showing that the simulator finds the defect.
    options = "--isolated", "--target-version=py314", "--select=F821"
    command = [sys.executable, "-m", "ruff", "check", *options, planted]
    checked = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path)
    assert checked.returncode == 0, checked.stdout


def test_each_rare_mutant_and_its_test_exist() -> None:
    assert rare_mutants.TESTS.keys() <= {mutant.name for mutant in CATALOG}
    for test in rare_mutants.TESTS.values():
        file, name = test.partition("[")[0].split("::")
        assert f"def {name}(" in (ROOT / file).read_text(), test
