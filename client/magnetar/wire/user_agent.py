"""The header `user-agent`, in which the SDK names its version, its process and its host."""

from __future__ import annotations

import os
import platform
import re
from typing import Final

from magnetar import __version__

_PROCESS: Final = re.compile(r"magnetar-\S+ \((\d+@[^\s)]*)\)")


def user_agent() -> str:
    """Return the header of this process, such as `magnetar-python/0.5.0 (4711@web-1)`."""
    host = re.sub(r"[^A-Za-z0-9._-]", "_", platform.node())
    return f"magnetar-python/{__version__} ({os.getpid()}@{host})"


def process_of(agent: str) -> str:
    """Return the `PID@HOST` of a header, or "" if it has none."""
    found = _PROCESS.match(agent)
    return found[1] if found else ""
