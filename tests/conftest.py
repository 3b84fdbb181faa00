"""Settings and fixtures for all tests.

No test asserts how long something takes: tests pass in clocks, random generators, networks and
disks, or wait for a condition. A test that takes long is marked `slow` and runs in `make test-all`.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import settings

pytest_plugins = ["tests.programs"]

REPOSITORY = Path(__file__).resolve().parent.parent

# The same examples in every run, and no verdict that depends on how busy the machine is.
settings.register_profile("magnetar", derandomize=True, deadline=None)
settings.load_profile("magnetar")


@pytest.fixture(scope="session", autouse=True)
def _children_import_this_tree() -> None:
    """Let child processes import the packages of this tree."""
    found = [str(REPOSITORY), str(REPOSITORY / "client"), os.environ.get("PYTHONPATH", "")]
    os.environ["PYTHONPATH"] = os.pathsep.join(part for part in found if part)


@pytest.fixture(scope="session", autouse=True)
def _no_saved_contexts(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep commands from reaching the cluster that the developer works with."""
    os.environ["MAGNETAR_CONTEXTS_FILE"] = str(tmp_path_factory.mktemp("contexts") / "none.json")
