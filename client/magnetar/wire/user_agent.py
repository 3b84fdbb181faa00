"""The header `user-agent`, in which the SDK names its version, process, host and app."""

import os
import platform
import re
from typing import Final

from magnetar import __version__

_PROCESS: Final = re.compile(r"magnetar-\S+ \((\d+@[^\s)]*)\)")
_APP: Final = re.compile(r"magnetar-\S+ \(\S*\) app/(\S+)")


def user_agent(app_version: str = "") -> str:
    """Return the header of this process, such as `magnetar-python/0.5.0 (4711@web-1) app/1.4`."""
    host = re.sub(r"[^A-Za-z0-9._-]", "_", platform.node())
    agent = f"magnetar-python/{__version__} ({os.getpid()}@{host})"
    return f"{agent} app/{app_version}" if app_version else agent


def process_of(agent: str) -> str:
    """Return the `PID@HOST` of a header, or "" if it has none."""
    found = _PROCESS.match(agent)
    return found[1] if found else ""


def app_version_of(agent: str) -> str:
    """Return the app's version in a header, or "" if it has none."""
    found = _APP.match(agent)
    return found[1] if found else ""
