"""A clone of this tree, and the packages that are built from it."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import REPOSITORY
from tests.installation.environment import INSTALLING_LIMIT_S
from tests.programs import find, skip_for

NOT_COMMITTED = shutil.ignore_patterns(
    ".git", ".*cache*", ".venv", ".hypothesis", "__pycache__", "build", "dist", "*.egg-info"
)


@pytest.fixture(scope="session")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A git repository with this tree as it is."""
    if not find("git"):
        skip_for("git")
    place = tmp_path_factory.mktemp("clone") / "magnetar.git"
    shutil.copytree(REPOSITORY, place, ignore=NOT_COMMITTED)
    author = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
    for arguments in (("init", "--quiet"), ("add", "."), (*author, "commit", "--quiet", "-m", "x")):
        subprocess.run(["git", *arguments], cwd=place, check=True)
    return place


@pytest.fixture(scope="session")
def packages(clone: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the wheels and the source package, built by `make packages`."""
    folder = tmp_path_factory.mktemp("packages")
    subprocess.run(
        [
            "make",
            "--silent",
            "packages",
            f"python={sys.executable}",
            f"PACKAGES={folder}",
            "installed=",
        ],
        cwd=clone,
        check=True,
        timeout=INSTALLING_LIMIT_S,
    )
    return folder
