"""A child ends with its parent, also on a system without `prctl`."""

import subprocess
import sys

import pytest

from server.local import die_with_parent

WRAPPER = """
import ctypes, runpy, sys
sys.platform = sys.argv.pop(1)
if sys.platform != "linux":
    del ctypes.CDLL
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""
PARENT = "import subprocess, sys; subprocess.run(sys.argv[1:])"


@pytest.mark.parametrize("platform", sorted({sys.platform, "darwin"}))
def test_a_child_ends_when_its_parent_is_killed(platform):
    command = [
        sys.executable,
        "-c",
        PARENT,
        sys.executable,
        "-c",
        WRAPPER,
        platform,
        die_with_parent.__file__,
        "sh",
        "-c",
        "echo started; exec sleep 100",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as parent:
        assert parent.stdout.readline() == b"started\n"

        parent.kill()
        parent.wait()

        parent.communicate(timeout=60)  # the pipe closes when the child and its watcher have ended
