"""Runs a command that is killed when its parent exits: `python die_with_parent.py COMMAND...`."""

import ctypes
import os
import signal
import sys
import time

PR_SET_PDEATHSIG = 1
POLL_S = 0.1


def fork_watcher() -> None:
    """Fork a watcher that kills this process when its parent exits, and that exits with it."""
    parent, command = os.getppid(), os.getpid()
    if os.fork():
        return
    try:
        while os.getppid() == command:
            try:
                os.kill(parent, 0)
            except OSError:
                os.kill(command, signal.SIGKILL)
            time.sleep(POLL_S)
    finally:
        os._exit(0)


if __name__ == "__main__":
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL.value)
    else:
        fork_watcher()
    os.execvp(sys.argv[1], sys.argv[1:])
