"""A cluster with a real broker of release 0.3.0 refuses a backup, and says why."""

from __future__ import annotations

import subprocess

import pytest

from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.processes import start, stop
from tests.compatibility.mixed import old_cluster

__all__ = ["old_cluster"]
pytestmark = pytest.mark.slow


def test_both_brokers_refuse_a_backup(old_cluster, tmp_path):
    port, store = free_port(), tmp_path / "store"
    store.mkdir()
    command = magnetar("broker", "--metadata", old_cluster.metadata_url, f"--port={port}")
    command += ["--id=new", f"--admin-port={free_port()}", f"--backup-store={store}"]
    child = start("new", command, tmp_path / "new.log", tree_environment())
    try:
        child.wait_until_ready(READY)
        for url in (f"magnetar://{LOOPBACK}:{port}", old_cluster.service_url):
            done = subprocess.run(
                magnetar("backup", "--url", url),
                env=tree_environment(),
                capture_output=True,
                text=True,
                timeout=60,
            )
            assert done.returncode == 1 and "NotSupported" in done.stderr
            assert "upgrade" in done.stderr, done.stderr
    finally:
        stop([child])
    assert not [*store.iterdir()]
