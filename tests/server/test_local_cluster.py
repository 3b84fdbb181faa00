"""The documented cluster without ZooKeeper, pasted into a shell."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from server.local.ports import free_port
from tests.server.standalone import ENVIRONMENT, RUN_LIMIT_S

PAGE = (Path(__file__).parents[2] / "docs/operating/local_cluster.md").read_text()


@pytest.mark.slow
def test_the_cluster_carries_a_message(tmp_path):
    [block] = re.findall(r"^    export MAGNETAR_METADATA=served://.*\n(?:    .*\n)+", PAGE, re.M)
    ports = {port: str(free_port()) for port in re.findall(r"\b\d{4}\b", block)}
    block = re.sub(r"\b\d{4}\b", lambda port: ports[port[0]], block)
    script = block.replace("/tmp/cluster", str(tmp_path)) + (
        "until magnetar admin brokers list >&2; do sleep 1; done\n"
        "magnetar produce t -m hello && magnetar read t; kill $(jobs -p); wait"
    )

    with subprocess.Popen(
        ["bash", "-c", script],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        env={
            **ENVIRONMENT,
            "MAGNETAR_SERVICE_URL": f"magnetar://127.0.0.1:{ports['6650']}",
            "PATH": f"{Path(sys.executable).parent}:{ENVIRONMENT['PATH']}",
        },
    ) as shell:
        try:
            printed, logged = shell.communicate(timeout=RUN_LIMIT_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)

    assert printed.endswith("hello\n"), logged
