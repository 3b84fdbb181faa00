"""Runs the programs of the documentation against a standalone server."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).resolve().parent.parent
URL_IN_README = "magnetar://127.0.0.1:6650"
READMES = "".join((REPOSITORY / name).read_text() for name in ("README.md", "client/README.md"))
EXAMPLES = re.findall(r"^```python\n(.*?)^```", READMES, re.S | re.M)
READY = re.compile(r"ready on (\S+:\d+)")
LIMIT_S = 60


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Run a new `magnetar standalone` and yield its URL."""
    command = [
        sys.executable,
        "-m",
        "magnetar",
        "standalone",
        "--port",
        "0",
        "--admin-port",
        "0",
        "--pulsar-port",
        "0",
        "--kafka-port",
        "0",
        "--amqp-port",
        "0",
        "--mqtt-port",
        "0",
        "--data",
        str(tmp_path_factory.mktemp("standalone")),
    ]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        lines = []
        for line in process.stderr:
            lines.append(line)
            if found := READY.search(line):
                with pytest.MonkeyPatch.context() as patch:
                    patch.setenv("PULSAR_URL", re.findall(r"pulsar://\S+", "".join(lines))[0])
                    patch.setenv("AMQP_URL", re.findall(r"amqp://\S+", "".join(lines))[0])
                    patch.setenv("MQTT_PORT", re.findall(r"mqtt://\S+:(\d+)", "".join(lines))[0])
                    servers = re.findall(r"Kafka's clients connect to (\S+)", "".join(lines))
                    patch.setenv("KAFKA_SERVERS", servers[0])
                    http = re.findall(r"(http://\S+)/console", "".join(lines))
                    patch.setenv("SCHEMA_REGISTRY_URL", f"{http[0]}/registry/public/default")
                    yield f"magnetar://{found[1]}"
                break
        else:
            pytest.fail("standalone ended: " + "".join(lines))
        process.send_signal(signal.SIGTERM)
        process.stderr.read()
        assert process.wait(LIMIT_S) == 0


def run(*command: str, url: str, given: str = "", limit_s: float = LIMIT_S) -> str:
    """Run a command that must succeed, and return its output."""
    done = subprocess.run(
        command,
        input=given,
        capture_output=True,
        text=True,
        timeout=limit_s,
        env={**os.environ, "MAGNETAR_SERVICE_URL": url, "PYTEST_ADDOPTS": ""},
    )
    assert done.returncode == 0, done.stderr
    return done.stdout
