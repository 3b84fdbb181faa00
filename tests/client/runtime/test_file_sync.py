"""Syncing a file when `F_FULLFSYNC` fails."""

import errno
import fcntl
import os

import pytest

from magnetar.errors import StorageError
from magnetar.runtime.file_sync import sync_data, sync_file
from metadata.embedded.rocks_backend import RocksBackend
from metadata.embedded.store import Batch


def fail_full_syncs(monkeypatch, number):
    """Return the descriptors that get a plain fsync."""

    def fail(_descriptor, _command):
        raise OSError(number, os.strerror(number))

    synced = []
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fail)
    monkeypatch.setattr(os, "fsync", synced.append)
    return synced


@pytest.mark.parametrize("sync", [sync_data, sync_file])
def test_a_file_system_without_full_syncs_gets_a_plain_one(sync, monkeypatch):
    synced = fail_full_syncs(monkeypatch, errno.ENOTSUP)

    sync(7)

    assert synced == [7]


@pytest.mark.parametrize("sync", [sync_data, sync_file])
def test_a_failed_full_sync_is_not_covered_by_a_plain_one(sync, monkeypatch):
    synced = fail_full_syncs(monkeypatch, errno.EIO)

    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync(7)

    assert synced == []


async def test_a_metadata_write_fails_with_its_full_sync(tmp_path, monkeypatch):
    backend = RocksBackend(tmp_path)
    fail_full_syncs(monkeypatch, errno.EIO)

    with pytest.raises(StorageError, match="cannot be synced"):
        await backend.write(Batch(nodes={}, sessions={}, next_session_id=1))

    await backend.close()
