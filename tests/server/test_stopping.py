"""A server process stops on SIGTERM, also while it starts or cannot reach the metadata."""

import asyncio
import logging
import os
import shutil
import signal
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from server.local.ports import free_port
from server.process import _serve
from tests.server.processes import magnetar, process, wait_until_ready

TIMEOUT_S = 60.0
HANDLED_SIGNALS = "SigCgt:"


async def test_a_start_is_broken_off_and_releases_its_resources(
    caplog: pytest.LogCaptureFixture,
) -> None:
    given_back = asyncio.Event()

    @asynccontextmanager
    async def never_ready() -> AsyncIterator[str]:
        os.kill(os.getpid(), signal.SIGTERM)
        try:
            await asyncio.Event().wait()
            yield "unreachable"
        finally:
            given_back.set()

    async with asyncio.timeout(TIMEOUT_S):
        await _serve(never_ready)
    assert given_back.is_set()
    assert "SIGTERM: giving up the start" in caplog.text


@pytest.mark.extended
async def test_what_serves_is_left_in_order(caplog: pytest.LogCaptureFixture) -> None:
    left = asyncio.Event()

    @asynccontextmanager
    async def ready() -> AsyncIterator[str]:
        asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGTERM)
        yield "ready"
        left.set()

    with caplog.at_level(logging.INFO):
        async with asyncio.timeout(TIMEOUT_S):
            await _serve(ready)
    assert left.is_set()
    assert "SIGTERM: stopping" in caplog.text


@pytest.mark.slow
def test_process_1_of_a_container_heeds_signals_before_it_serves(tmp_path: Path) -> None:
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("needs root and unshare, to be process 1 of a namespace")
    command = magnetar("standalone", "--data", str(tmp_path), "--port", "0", "--http-port", "0")
    with process("unshare", "--pid", "--fork", "--mount-proc", *command) as outer:
        first = _first_process(outer.pid)
        _wait_for_handler(first, signal.SIGTERM)
        os.kill(first, signal.SIGTERM)
        _, log = outer.communicate(timeout=TIMEOUT_S)
    assert outer.returncode in (0, 128 + signal.SIGTERM)
    assert "SIGTERM" in log and "ready on" not in log


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["broker", "bookie"])
def test_a_server_whose_metadata_are_gone_stops_without_waiting_for_them(
    tmp_path: Path, kind: str
) -> None:
    """Requests wait for as long as the session lasts, which is longer than TIMEOUT_S."""
    options = ("--port", "0", "--http-port", "0", "--session-timeout-s", "120")
    url = f"served://127.0.0.1:{free_port()}"
    data = ("--data", str(tmp_path / "bookie")) if kind == "bookie" else ()
    with process(
        *magnetar(
            "metadata", "--data", str(tmp_path / "metadata"), "--port", url.rpartition(":")[2]
        )
    ) as metadata:
        wait_until_ready(metadata)
        subprocess.run(magnetar("cluster", "init", "--metadata", url), check=True, timeout=60)
        with process(*magnetar(kind, "--metadata", url, *options, *data)) as server:
            wait_until_ready(server)
            metadata.kill()
            metadata.wait()
            server.send_signal(signal.SIGTERM)
            _, log = server.communicate(timeout=TIMEOUT_S)
    assert server.returncode == 0, log
    assert "still registered in the metadata" in log


def _first_process(outer: int) -> int:
    """Of the namespace that `unshare` made."""
    children = Path(f"/proc/{outer}/task/{outer}/children")
    while not (found := children.read_text().split()):
        time.sleep(0.001)
    return int(found[0])


def _wait_for_handler(process_id: int, signal_number: int) -> None:
    """The kernel drops signals to process 1 that it has no handler for."""
    status = Path(f"/proc/{process_id}/status")
    while True:
        line = next(one for one in status.read_text().splitlines() if HANDLED_SIGNALS in one)
        if int(line.split()[1], 16) >> (signal_number - 1) & 1:
            return
        time.sleep(0.001)
