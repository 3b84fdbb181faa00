"""A network namespace with only loopback, in which a test's programs may use fixed ports."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.programs import find, skip_for

_UNSHARE = ("unshare", "--net", "--map-root-user")


@contextmanager
def inside_namespace() -> Iterator[tuple[str, ...]]:
    """Create a namespace, and yield the words that run a command in it. May skip the test."""
    if missing := [name for name in ("unshare", "nsenter", "ip") if not find(name)]:
        skip_for(*missing)
    if subprocess.run([*_UNSHARE, "true"], capture_output=True).returncode:
        pytest.skip("this user may not make network namespaces")
    command = [*_UNSHARE, "sh", "-ec", '"$0" link set lo up; echo entered; exec cat', find("ip")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"entered\n"
        yield ("nsenter", f"--target={holder.pid}", "--user", "--net", "--preserve-credentials")
