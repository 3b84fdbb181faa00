"""Commands that other distributions add to `magnetar`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

LIMIT_S = 60


def install(site: Path, distribution: str, module: str, source: str) -> None:
    """As pip would, a distribution of one module that registers commands."""
    (site / f"{module}.py").write_text(source)
    about = site / f"{distribution.replace('-', '_')}-0.1.0.dist-info"
    about.mkdir()
    (about / "METADATA").write_text(
        f"Metadata-Version: 2.1\nName: {distribution}\nVersion: 0.1.0\n"
    )
    (about / "entry_points.txt").write_text(f"[magnetar.commands]\nx = {module}:register\n")


def magnetar(site: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(site)]))
    return subprocess.run(
        [sys.executable, "-m", "magnetar", *arguments],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        env={**os.environ, "PYTHONPATH": path},
    )


GREETING = "def register(app):\n    app.command('greet')(lambda: print('good day'))\n"


@pytest.mark.extended
def test_a_plug_in_adds_a_command(tmp_path: Path) -> None:
    install(tmp_path, "greeter", "greeter", GREETING)

    done = magnetar(tmp_path, "greet")

    assert (done.stdout, done.stderr) == ("good day\n", "")


@pytest.mark.extended
def test_a_plug_in_that_cannot_be_loaded_is_named_and_stops_no_other(tmp_path: Path) -> None:
    install(tmp_path, "broken-thing", "broken_thing", "import nothing_of_that_name")
    install(tmp_path, "greeter", "greeter", GREETING)

    done = magnetar(tmp_path, "greet")

    assert done.stdout == "good day\n"
    assert "cannot load the commands of broken-thing (broken_thing:register)" in done.stderr
    assert "nothing_of_that_name" in done.stderr
    assert "Traceback" not in done.stderr


def test_the_servers_former_distribution_adds_nothing(tmp_path: Path) -> None:
    install(tmp_path, "magnetar-server", "former", "raise SystemExit('imported')")

    done = magnetar(tmp_path, "--version")

    assert (done.returncode, done.stderr) == (0, "")
