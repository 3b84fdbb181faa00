"""Waiting for a child process."""

import sys

import pytest

from demo.processes import ProcessFailed, start


def test_a_child_is_not_ready_because_an_earlier_one_with_its_log_was(tmp_path):
    log = tmp_path / "log"
    log.write_text("ready\n")
    child = start("second", [sys.executable, "-c", "print('failed')"], log)

    with pytest.raises(ProcessFailed, match="second exited"):
        child.wait_until_ready("ready")
