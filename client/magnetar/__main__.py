"""The entry point of the `magnetar` command and of `python -m magnetar`.

This module installs a SIGTERM handler before it imports the rest, so that a container can be
stopped while it is still starting. In a container the command is process 1, and the kernel ignores
a signal to process 1 unless there is a handler.
"""

import atexit
import gc
import os
import signal


def main() -> None:
    """Run the `magnetar` command with the arguments in `sys.argv`."""
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, _end)
    gc.disable()  # imported objects live as long as the process
    from magnetar.cli.app import main as run

    gc.freeze()
    gc.enable()
    atexit.register(gc.freeze)  # or the exit would search all objects for cycles
    run()


def _end(signal_number: int, _frame: object) -> None:
    """Exit with the status that a shell reports for a process killed by this signal."""
    os.write(2, f"magnetar: ended by {signal.Signals(signal_number).name}\n".encode())
    os._exit(128 + signal_number)


if __name__ == "__main__":
    main()
