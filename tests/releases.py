"""Gives tests the Git repository and its earlier releases, or skips them if those are missing.

A source archive has no repository, and a shallow clone has no earlier releases. Both count as a
missing program, so `--require-programs` fails the run.
"""

import subprocess
from pathlib import Path

from server.local.commands import ROOT
from tests.programs import find, skip_for

COMMITS = {
    "0.2.0": "01a0faf",
    "0.3.0": "946a2738",
    "0.4.0": "7faedef1",
    "0.5.0": "21ef4c90",
    "0.6.0": "de18130a",
    "0.7.0": "bebb3e4d",
}


def missing_for_git(*commits: str) -> str | None:
    """Name what is missing to read this tree's repository and these commits, if anything is."""
    if not find("git"):
        return "git"
    # Without this check, git would use a repository that an archive was unpacked in.
    if not (ROOT / ".git").exists():
        return "a Git clone"
    for commit in commits:
        command = ["git", "-C", ROOT, "rev-parse", "--quiet", "--verify", f"{commit}^{{commit}}"]
        if subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode:
            return "the full Git history"
    return None


def skip_without_git(*commits: str) -> None:
    if missing := missing_for_git(*commits):
        skip_for(missing)


def git(*arguments: str) -> bytes:
    """Run git in the root of this tree and return its output, or skip the test."""
    skip_without_git()
    return subprocess.check_output(["git", "-C", ROOT, *arguments])


def extract(commit: str, folder: Path, *paths: str) -> None:
    """Write the files of a commit, or only those under `paths`, to a folder, or skip the test."""
    skip_without_git(commit)
    folder.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", folder], input=git("archive", commit, *paths), check=True)


def unpack(version: str, folder: Path) -> dict[str, str]:
    """Return the environment in which a process runs this release, or skip the test."""
    extract(COMMITS[version], folder)
    return {"PYTHONPATH": f"{folder}:{folder / 'client'}", "PYTHONSAFEPATH": "1"}
