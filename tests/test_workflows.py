"""The workflows of GitHub Actions agree with the Makefile and with `.ci/run`."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.programs import find

REPOSITORY = Path(__file__).resolve().parent.parent
WORKFLOWS = REPOSITORY / ".github/workflows"


def called_targets(path: Path) -> list[str]:
    without_comments = re.sub(r"#.*", "", path.read_text())
    return re.findall(r"\bmake ([\w-]+)", without_comments)


def test_every_target_that_is_called_exists() -> None:
    targets = re.findall(r"^([\w-]+):", (REPOSITORY / "Makefile").read_text(), re.M)

    called = {name for path in WORKFLOWS.parent.rglob("*.yml") for name in called_targets(path)}

    assert "test" in called
    assert called - set(targets) == set()


def test_a_change_must_pass_the_same_targets_in_both_kinds_of_ci() -> None:
    assert called_targets(WORKFLOWS / "test.yml") == called_targets(REPOSITORY / ".ci/run")


# Not `needs`: apt has no actionlint, so `--require-programs` must not ask for it.
@pytest.mark.skipif(not find("actionlint"), reason="needs actionlint")
def test_actionlint_accepts_the_workflows() -> None:
    command = ["actionlint", *sorted(WORKFLOWS.glob("*.yml"))]

    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True)

    assert done.returncode == 0, done.stdout + done.stderr
