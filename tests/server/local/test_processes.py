"""Starting a child process, and waiting for it."""

import signal
import subprocess
import sys

import pytest

from server.local.process_cluster import ProcessCluster
from server.local.processes import ProcessFailed, start


def test_a_child_is_not_ready_because_an_earlier_one_with_its_log_was(tmp_path):
    log = tmp_path / "log"
    log.write_text("ready\n")
    child = start("second", [sys.executable, "-c", "print('failed')"], log)

    with pytest.raises(ProcessFailed, match="second exited"):
        child.wait_until_ready("ready")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_child_is_stopped_if_its_start_is_interrupted(tmp_path, monkeypatch, request, number):
    popen, started = subprocess.Popen, []
    before = signal.signal(number, signal.default_int_handler)
    request.addfinalizer(lambda: signal.signal(number, before))

    def interrupted_popen(*arguments, **options):
        started.append(process := popen(*arguments, **options))
        request.addfinalizer(process.kill)
        signal.raise_signal(number)
        return process

    monkeypatch.setattr(subprocess, "Popen", interrupted_popen)
    with pytest.raises(KeyboardInterrupt):
        ProcessCluster(tmp_path).start()

    [process] = started
    assert process.returncode is not None
    assert signal.getsignal(number) is signal.default_int_handler
