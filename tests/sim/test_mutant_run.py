"""The runner of the mutants reports stale seeds, records new ones, and resumes."""

import json
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.sim import mutants, rare_mutants
from tests.sim.mutant_catalog import Change, Mutant

pytestmark = pytest.mark.extended

NAMES = ("first", "second", "third")
FAILING_SEEDS = {"first": 3, "second": 5, "third": 7}


@dataclass
class Project:
    """A product of one file, and a simulator in which one seed fails for each mutant."""

    product: Path
    tried: list[str]
    interrupted_at: str = ""

    def copy_tree(self, target: Path) -> None:
        (target / "product.py").write_text(self.product.read_text())
        (target / "mutant_seeds.json").write_text(mutants.KNOWN_SEEDS.read_text())

    def run_seeds(self, root: Path, first: int, count: int, _workload: str):
        for name in NAMES:
            if f"{name} is broken" in (root / "product.py").read_text():
                if name == self.interrupted_at:
                    raise KeyboardInterrupt
                if name not in self.tried:
                    self.tried.append(name)
                if first <= FAILING_SEEDS[name] < first + count:
                    return FAILING_SEEDS[name], "a violation"
        return None

    def run(self, *arguments: str) -> int:
        self.tried.clear()
        return mutants.main(["--jobs=1", *arguments])

    @property
    def seeds(self) -> dict[str, int]:
        return json.loads(mutants.KNOWN_SEEDS.read_text())


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    made = Project(tmp_path / "product.py", [])
    made.product.write_text("".join(f"# {name} works\n" for name in NAMES))
    catalog = [
        Mutant(name, "a defect", (Change("product.py", f"{name} works", f"{name} is broken"),))
        for name in NAMES
    ]
    monkeypatch.setattr(mutants, "CATALOG", catalog)
    monkeypatch.setattr(mutants, "KNOWN_SEEDS", tmp_path / "mutant_seeds.json")
    monkeypatch.setattr(mutants, "PROGRESS", tmp_path / "build" / "sim.json")
    monkeypatch.setattr(mutants, "copy_tree", made.copy_tree)
    monkeypatch.setattr(mutants, "_run_seeds", made.run_seeds)
    mutants.KNOWN_SEEDS.write_text(json.dumps({"first": 3, "second": 4}))
    return made


def test_a_stale_seed_is_reported_and_replaced(project, capsys):
    assert project.run() == 0

    output = capsys.readouterr().out
    assert "STALE SEED 4; found by seed 5" in output
    assert "1 had a stale seed: second\n" in output
    assert project.seeds == FAILING_SEEDS


def test_a_seed_that_was_not_recorded_is_recorded_by_the_resumed_run(project):
    project.run("--no-record")
    assert project.seeds == {"first": 3, "second": 4}

    project.run()

    assert project.tried == []
    assert project.seeds == FAILING_SEEDS


def test_an_interrupted_run_resumes(project):
    project.run("--only=second")
    project.interrupted_at = "third"
    with pytest.raises(KeyboardInterrupt):
        project.run("--only=second,third")
    project.interrupted_at = ""

    assert project.run() == 0
    assert project.tried == ["first", "third"]


def test_a_mutant_that_was_not_found_fails_the_run_and_is_tried_again(project, capsys):
    assert project.run("--seeds=4") == 1
    assert "STALE SEED 4; NOT FOUND" in capsys.readouterr().out
    assert project.seeds == {"first": 3, "second": 4}

    assert project.run() == 0
    assert sorted(project.tried) == ["second", "third"]


def test_results_for_other_source_do_not_count_and_are_renewed_last(project, capsys):
    project.run("--only=first")
    project.product.write_text(project.product.read_text() + "# a change\n")
    capsys.readouterr()

    assert project.run("--minutes=0") == 1
    assert "0 of 3 mutants found\n3 not tried yet" in capsys.readouterr().out
    assert project.run() == 0
    assert project.tried == ["second", "third", "first"]


def test_a_restart_skips_no_mutant(project):
    project.run()

    assert project.run("--restart") == 0
    assert project.tried == [*NAMES]


@pytest.mark.parametrize(
    ("assertion", "status", "verdict"),
    [
        ("'first works' in text", 0, "found by tests/test_product.py"),
        ("'second works' in text", 1, "NOT FOUND by tests/test_product.py"),
        ("'fourth works' in text", 1, "CANNOT BE CHECKED"),
    ],
)
def test_a_rare_mutant_is_found_by_a_test_that_fails_only_with_it(
    project, tmp_path, monkeypatch, capsys, assertion, status, verdict
):
    (tmp_path / "pyproject.toml").touch()
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "test_product.py").write_text(
        f"def test_it():\n    text = open('product.py').read()\n    assert {assertion}\n"
    )
    monkeypatch.setattr(mutants, "ROOT", tmp_path)
    monkeypatch.setattr(rare_mutants, "TESTS", {"first": "tests/test_product.py"})
    monkeypatch.setenv("PYTEST_ADDOPTS", "")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")

    assert project.run("--only=first") == status

    assert verdict in capsys.readouterr().out
    assert project.tried == []


def test_a_name_that_chooses_no_mutant_is_refused(project):
    with pytest.raises(SystemExit, match="no mutant has 'frist' in its name"):
        project.run("--only=second,frist")
