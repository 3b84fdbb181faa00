"""Scripts get the standard output and the exit statuses that the command line of 0.4.0 gave them.

Each line of `commands-0.4.0.txt` has a status and a command. Each run gets a new server.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from magnetar.testing import standalone
from tests import releases

pytestmark = pytest.mark.extended

HERE = Path(__file__).parent
SCRIPT = [line.split(" ", 1) for line in (HERE / "commands-0.4.0.txt").read_text().splitlines()]
VARYING = re.compile(
    r"\d{4}-\d\d-\d\d[ T][\d:.]+|\b1\d{12,15}\b|(?<=127\.0\.0\.1:)\d+|bookie-\w{8}"
)
"""Times, ledger ids, ports and bookie ids."""


def run(lines: list[str], folder: Path, release: dict[str, str]) -> Any:
    folder.mkdir()
    (folder / "password").write_text("a long password")
    (folder / "click.avsc").write_text('{"type": "record", "name": "Click", "fields": []}')
    with standalone() as url:
        own = {"MAGNETAR_SERVICE_URL": url, "MAGNETAR_CONTEXTS_FILE": "contexts.json"}
        commands = [line.format(url=url) for line in lines]
        printed = subprocess.check_output(
            [sys.executable, "-P", HERE / "run_commands.py", *commands],
            cwd=folder,
            env=os.environ | own | release,
            stdin=subprocess.DEVNULL,
        )
    found = json.loads(printed)
    assert Path(found["source"]).is_relative_to(folder.parent) == bool(release)
    return found["results"]


def comparable(line: str, stdout: str) -> Any:
    text = re.sub(r"(?<=: )[\d.e+-]+", "0", stdout) if line.startswith("perf") else stdout
    text = VARYING.sub("0", text)
    if line.startswith("admin policies set") and "--json" not in line:
        return sorted(text.splitlines())  # release 0.4.0 prints them in a random order
    return json.loads(text) if "--json" in line else text


def without_new_fields(new: Any, old: Any) -> Any:
    if isinstance(new, dict) and isinstance(old, dict):
        return {key: without_new_fields(new[key], old[key]) for key in new if key in old}
    if isinstance(new, list) and isinstance(old, list) and len(new) == len(old):
        return [*map(without_new_fields, new, old)]
    return new


def test_commands_print_what_they_printed_and_none_is_silent(tmp_path: Path) -> None:
    lines = [line for _, line in SCRIPT]
    before = run(lines, tmp_path / "old", releases.unpack("0.4.0", tmp_path / "release"))
    today = run(lines, tmp_path / "new", {})

    problems = []
    for (expected, line), old, (status, stdout, stderr) in zip(SCRIPT, before, today, strict=True):
        if not int(expected) == old[0] == status:
            problems.append(f"{line}: status {status}, and {old[0]} before: {stderr}")
            continue
        wanted = comparable(line, old[1])
        if without_new_fields(comparable(line, stdout), wanted) != wanted:
            problems.append(f"{line}:\n{stdout}and before:\n{old[1]}")
        if not stdout + stderr:
            problems.append(f"{line}: silent")
    assert not problems, "\n".join(problems)


def test_the_same_admin_commands_print_one_json_document(tmp_path: Path) -> None:
    lines = [
        f"{line} --json" if line.startswith("admin") else line
        for status, line in SCRIPT
        if status == "0" and "yaml" not in line
    ]

    for line, (status, stdout, stderr) in zip(lines, run(lines, tmp_path / "new", {}), strict=True):
        assert status == 0, (line, stderr)
        if line.startswith("admin"):
            assert isinstance(json.loads(stdout or "null"), dict | list), line
