"""Unpacks earlier releases from the Git history, so that tests can run their processes."""

from __future__ import annotations

import subprocess
from pathlib import Path

from demo.cluster import ROOT

COMMITS = {"0.2.0": "01a0faf", "0.3.0": "946a2738", "0.4.0": "7faedef1"}


def unpack(version: str, folder: Path) -> dict[str, str]:
    """Return the environment in which a process runs this release."""
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", COMMITS[version]])
    folder.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return {"PYTHONPATH": f"{folder}:{folder / 'client'}", "PYTHONSAFEPATH": "1"}
