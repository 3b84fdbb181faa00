"""What `make demo` and `make playground` install in a fresh clone."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.installation.environment import INSTALLING_LIMIT_S

TEST_TOOLS = {"pytest", "mypy", "ruff", "hypothesis", "moto"}
OTHER_CLIENTS = {"confluent_kafka", "paho_mqtt", "pika"}

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


def test_the_demo_and_the_playground_install_only_what_they_import(clone: Path, tmp_path: Path):
    subprocess.run(["git", "clone", "--quiet", clone, tmp_path], check=True)
    # Neither this tree's modules nor the flags of a `make` that runs this test may get there.
    variables = {**os.environ, "PYTHONPATH": "", "MAKEFLAGS": ""}

    def set_up(target: str, module: str) -> set[str]:
        for command in (
            ["make", f".venv/.{target}-set-up"],
            [".venv/bin/python", "-c", f"import {module}, server.parts"],
        ):
            subprocess.run(
                command, cwd=tmp_path, env=variables, check=True, timeout=INSTALLING_LIMIT_S
            )
        planned = subprocess.check_output(["make", "-n", target], cwd=tmp_path, env=variables)
        assert b"scripts/setup" not in planned
        found = tmp_path.glob(".venv/lib/*/site-packages/*.dist-info")
        return {one.name.partition("-")[0].lower() for one in found}

    assert not set_up("demo", "demo.__main__") & (TEST_TOOLS | OTHER_CLIENTS)
    assert not set_up("playground", "demo.playground") & TEST_TOOLS
    assert b"scripts/setup" in subprocess.check_output(["make", "-n", "setup"], cwd=tmp_path)
