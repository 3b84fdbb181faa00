"""The `magnetar` command, as `python -m magnetar` too.

The kernel ignores signals to process 1 of a container that have no handler yet, so this takes one
before it loads anything else: stopping such a container in its first moments would take until it
is killed.
"""

from __future__ import annotations

import gc
import os
import signal


def main() -> None:
    """Run the command."""
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, _end)
    gc.disable()  # what imports create lives as long as the process
    from magnetar.cli.app import main as run

    gc.freeze()
    gc.enable()
    run()


def _end(signal_number: int, _frame: object) -> None:
    """As any other process ends by that signal."""
    os.write(2, f"magnetar: ended by {signal.Signals(signal_number).name}\n".encode())
    os._exit(128 + signal_number)


if __name__ == "__main__":
    main()
