"""The last release and this tree each continue a copy of the same data, for over a year."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from server.local.commands import tree_environment
from tests.compatibility.mixed import PREVIOUS
from tests.releases import unpack

pytestmark = pytest.mark.extended
PROGRAM = Path(__file__).with_name("aging.py")


def run(environment: dict[str, str], action: str, folder: Path) -> None:
    command = [sys.executable, PROGRAM, action, folder]
    subprocess.run(command, env={**os.environ, **environment}, check=True)


def report(environment: dict[str, str], written: Path, name: str) -> dict:
    folder = Path(shutil.copytree(written, written.with_name(name)))
    run(environment, "report", folder)
    return json.loads((folder / "report.json").read_text())


@pytest.mark.timeout(600)
def test_an_upgrade_deletes_nothing_that_was_kept_and_moves_no_subscription(tmp_path):
    release, written = unpack(PREVIOUS, tmp_path / "release"), tmp_path / "written"
    run(release, "write", written)

    old = report(release, written, "old")
    new = report({**tree_environment(), "PYTHONSAFEPATH": "1"}, written, "new")

    lost = {case: {*old[case]["stored"]} - {*new[case]["stored"]} for case in old}
    assert {case: payloads for case, payloads in lost.items() if payloads} == {}
    assert {case: new[case]["backlogs"] for case in new} == {
        case: old[case]["backlogs"] for case in old
    }
    # The cases are what their names say, and retention has run in both.
    assert old["mqtt after 2 h"]["stored"] == ["20", "21", "stop"]
    assert old["mqtt after 10000 h"]["stored"] == []
    assert old["skipped after 0.5 h"]["stored"] == ["1", "2", "3", "4"]
    assert old["backlog after 10000 h"]["backlogs"] == {"early": ["2", "3", "4"], "late": ["4"]}
    assert old["kafka-group after 96 h"]["stored"] == ["record"]
    assert old["kafka-unsubscribed after 10000 h"]["stored"] == ["record"]
    for found in (old, new):
        assert found["consumed after 0.5 h"]["stored"] == []
        assert found["kafka-created-partition-0 after 96 h"]["stored"] == ["record"]
        assert found["kafka-created-partition-0 after 200 h"]["stored"] == []
