"""A network namespace with only loopback, for programs that have ports and hosts written in."""

import os
import subprocess
import sys
from typing import Final

from tests.programs import find

_MARK: Final = "MAGNETAR_INTEROP_NETWORK"
_OWN: Final = "/proc/self/ns/net"
_ENTER: Final = f'"$0" link set lo up && {_MARK}=$(readlink {_OWN}) exec "$@"'


def is_isolated() -> bool:
    """Whether this process is in a namespace that `run_isolated` has created."""
    return _MARK in os.environ and os.environ[_MARK] == os.readlink(_OWN)


def run_isolated(*arguments: str) -> int:
    """Run Python with these arguments in a new namespace, and return its exit status."""
    environment = {
        name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")
    }
    unshare = ["unshare", "--net", "--map-root-user", "sh", "-c", _ENTER, find("ip") or "ip"]
    command = [*unshare, sys.executable, *arguments]
    return subprocess.run(command, env=environment, check=False).returncode
