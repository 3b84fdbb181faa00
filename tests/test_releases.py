"""Tests that need the Git repository or its history are skipped where it is missing."""

import subprocess

import pytest

from tests import releases
from tests.programs import MISSING, needs

pytestmark = needs("git")


def git(folder, *arguments):
    settings = ("user.name=Test", "user.email=test@example.com", "commit.gpgSign=false")
    options = [word for one in settings for word in ("-c", one)]
    return subprocess.check_output(["git", "-C", folder, *options, *arguments], text=True).strip()


@pytest.fixture
def trees(tmp_path, monkeypatch):
    """Copies of a project in several forms. Its first commit is the release `old`."""
    git(tmp_path, "init", "--quiet", "clone")
    clone = tmp_path / "clone"
    for version in ("old", "new"):
        (clone / "version").write_text(version)
        git(clone, "add", ".")
        git(clone, "commit", "--quiet", "-m", version)
    git(tmp_path, "clone", "--quiet", "--depth=1", clone.as_uri(), "shallow")
    git(clone, "worktree", "add", "--quiet", "../worktree")
    for folder in (tmp_path, clone):
        (folder / "archive").mkdir()
    monkeypatch.setitem(releases.COMMITS, "old", git(clone, "rev-parse", "HEAD~"))
    return tmp_path


@pytest.mark.parametrize("tree", ["clone", "worktree"])
def test_a_release_is_unpacked_from_the_history(trees, monkeypatch, tree):
    monkeypatch.setattr(releases, "ROOT", trees / tree)
    assert releases.missing_for_git(releases.COMMITS["old"]) is None

    releases.unpack("old", trees / "release")

    assert (trees / "release/version").read_text() == "old"


@pytest.mark.parametrize(
    ("tree", "missing"),
    [
        ("archive", "a Git clone"),
        ("clone/archive", "a Git clone"),
        ("shallow", "the full Git history"),
    ],
)
def test_a_missing_history_counts_as_a_missing_program(trees, monkeypatch, tree, missing):
    monkeypatch.setattr(releases, "ROOT", trees / tree)

    with pytest.raises(pytest.skip.Exception, match=MISSING + missing):
        releases.unpack("old", trees / "release")


def test_a_test_that_runs_git_is_skipped_without_it(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(pytest.skip.Exception, match=MISSING + "git"):
        releases.git("status")
