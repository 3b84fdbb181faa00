"""Runs Kafka's command-line tools."""

import os
import secrets
import subprocess

import pytest

from tests.interop.kafka_clients.programs import BUILT, PYTHON_PACKAGES, tool_jars

MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"


def run(*command: str, given: str = "") -> str:
    environment = {**os.environ, "PYTHONPATH": str(PYTHON_PACKAGES)}
    done = subprocess.run(
        command,
        input=given,
        capture_output=True,
        text=True,
        timeout=120,
        cwd=BUILT,
        env=environment,
    )
    assert done.returncode == 0 and "Exception" not in done.stdout, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def topic() -> str:
    return f"t{secrets.token_hex(4)}"


@pytest.fixture
def tool(servers):
    def run_tool(name: str, options: str, given: str = "") -> str:
        java = (
            "java",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            tool_jars(),
            f"org.apache.kafka.tools.{name}",
        )
        return run(*java, "--bootstrap-server", servers, *options.split(), given=given)

    return run_tool
