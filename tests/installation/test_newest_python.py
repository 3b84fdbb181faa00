"""On Python 3.15, the SDK works, and each way to the servers stops with the reason."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.documented_programs import url
from tests.installation.environment import Environment, wheel_of
from tests.programs import find

__all__ = ["url"]

PYTHON = "python3.15"
ROUND_TRIPS = """
import sys
from magnetar import CompressionType
from magnetar.sync import Client

with Client(sys.argv[1]) as client, client.subscribe("jobs", "work") as consumer:
    for compression in CompressionType:
        with client.create_producer("jobs", compression_type=compression) as producer:
            producer.send(b"x" * 10_000)
        assert consumer.receive(30_000).data == b"x" * 10_000
"""

# Not `needs`: apt may have no such Python, so `--require-programs` must not ask for it.
pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not find(PYTHON), reason=f"needs {PYTHON}"),
]


@pytest.fixture
def environment(tmp_path: Path) -> Environment:
    return Environment(tmp_path / "environment", tmp_path, python=PYTHON)


def test_the_client_works_alone(environment: Environment, packages: Path, url: str) -> None:
    environment.install(str(wheel_of(packages)))

    environment.run("python", "-c", ROUND_TRIPS, url)
    assert "jobs" in environment.run("magnetar", "admin", "topics", "list", "--url", url)
    error = environment.run("magnetar", "standalone", "--data", "data", fails=True)
    assert "with Python 3.14" in error


def test_pip_names_the_versions_that_servers_need(environment: Environment, packages: Path) -> None:
    wanted = f"{wheel_of(packages)}[server]"

    error = environment.run("python", "-m", "pip", "install", wanted, fails=True, limit_s=600)

    assert "install.the.servers.with.python.3.14" in error.splitlines()[-1]
    assert environment.installed() == {"pip"}


def test_the_demo_stops_before_it_installs_anything(clone: Path) -> None:
    done = subprocess.run(
        ["make", "demo", f"PYTHON={PYTHON}"],
        cwd=clone,
        env={**os.environ, "MAKEFLAGS": ""},
        capture_output=True,
        text=True,
        timeout=60,
    )

    assert done.returncode and "rocksdict, which has no build for Python 3.15" in done.stderr
    assert not (clone / ".venv").exists()
