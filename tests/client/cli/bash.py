"""Runs command lines in bash, and publishes messages for them."""

import subprocess
import sys

from magnetar.sync import Client

LIMIT_S = 60


def shell(url: str, line: str, given: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    """A line of bash, in which `magnetar` is the command under test."""
    command = f'set -o pipefail; magnetar() {{ "{sys.executable}" -m magnetar "$@"; }}; {line}'
    return subprocess.run(
        ["bash", "-c", command],
        input=given,
        capture_output=True,
        timeout=LIMIT_S,
        env={"MAGNETAR_SERVICE_URL": url, "PATH": "/usr/bin:/bin"},
    )


def publish(url: str, topic: str, count: int) -> None:
    with Client(url) as client, client.create_producer(topic) as producer:
        producer.send_many([b"%d" % number for number in range(count)])
