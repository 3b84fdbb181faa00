"""Real bad sectors outside a bookie's log: they leave no damage once they can be read again."""

import os
import shutil
import signal
from contextlib import suppress

import pytest

from magnetar.errors import StorageError
from magnetar.sync import Client
from metadata.embedded.rocks_backend import RocksBackend
from metadata.embedded.store import Batch
from serverlib.runtime.folder_store import FolderStore
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError
from tests.failing_device import BLOCK_BYTES, failing_device
from tests.server.standalone import Standalone
from tests.support.file_faults import IO_ERROR

pytestmark = pytest.mark.slow

MESSAGES = [b"message %d" % number for number in range(200)]
NODES = 100


@pytest.fixture
def device(tmp_path):
    with failing_device(tmp_path / "device", 2048) as one:
        yield one


def fail(device, path, part):
    if part == "inode":
        device.fail_inode(path)
    elif path.is_dir():
        device.fail_entries(path)
    else:
        device.fail(path, part)


def received(server):
    with Client(server.url) as client, client.subscribe("t", "s") as consumer:
        return [consumer.receive(timeout_millis=30_000).data for _ in MESSAGES]


@pytest.fixture
def killed(device):
    """A standalone that has been restarted once, has confirmed the messages, and was killed."""
    server = Standalone(device.path / "data")
    try:
        server.start()
        server.kill(signal.SIGTERM)
        server.start()
        with Client(server.url) as client:
            client.admin.topics.create("t")
            client.admin.subscriptions.create("t", "s")
            client.create_producer("t").send_many(MESSAGES)
        server.kill()
        yield server
    finally:
        if server.process is not None:
            server.kill()


@pytest.mark.parametrize(
    ("pattern", "part", "starts"),
    [
        ("secrets.key", "inode", True),
        ("identity/current", 0, False),
        ("identity/[0-9a-f]???????????????", "inode", False),
        ("metadata", 0, False),
        ("metadata/*.log", 0, False),
        ("metadata/*.sst", 0, False),
        ("bookie/bookie-id", "inode", False),
        ("bookie/log/cookie.json", 0, False),
        ("bookie/log/told.json", 0, False),
        ("bookie/index/*.sst", 0, True),
        ("bookie/index/MANIFEST-*", 0, True),
        ("bookie/index/CURRENT", "inode", True),
    ],
)
def test_a_standalone_serves_everything_or_names_the_file(device, killed, pattern, part, starts):
    key, path = (killed.data / "secrets.key").read_bytes(), max(killed.data.glob(pattern))
    fail(device, path, part)

    if starts:
        killed.start()
        assert received(killed) == MESSAGES
    else:
        with pytest.raises(AssertionError, match=f"(?s){path.name}.*{IO_ERROR}.*check the disk"):
            killed.start()
    killed.kill()
    assert device.failed_reads
    device.heal()
    printed = killed.start()

    assert received(killed) == MESSAGES
    assert "restored" not in printed
    assert (killed.data / "secrets.key").read_bytes() == key


async def nodes_in(folder):
    backend = RocksBackend(folder)
    try:
        return len(backend.load().nodes)
    finally:
        await backend.close()


async def test_no_bad_sector_makes_the_metadata_shorter(device, tmp_path):
    live, source, folder = tmp_path / "live", tmp_path / "killed", device.path / "metadata"
    for start in (0, NODES):
        backend = RocksBackend(live)
        for number in range(start, start + NODES):
            await backend.write(Batch({f"/{number}": (os.urandom(1000), 0, 0)}, {}, 1))
        shutil.rmtree(source, ignore_errors=True)
        shutil.copytree(live, source)
        await backend.close()
    (source / "CONFIRMED").write_bytes(b"")  # as a power cut may leave it, so it proves nothing

    for file in source.iterdir():
        for part in ("inode", *range(0, file.stat().st_size, 8 * BLOCK_BYTES)):
            fail(device, shutil.copytree(source, folder) / file.name, part)
            with suppress(StorageError):
                assert await nodes_in(folder) == 2 * NODES, (file.name, part)
            device.heal()
            assert await nodes_in(folder) == 2 * NODES, (file.name, part)
            shutil.rmtree(folder)


@pytest.mark.parametrize(
    ("name", "part"),
    [(name, part) for name in ("objects", "objects/a", "objects/a/b") for part in ("inode", 0)]
    + [("linked", "inode")],
)
async def test_a_bad_sector_is_no_missing_object_and_no_shorter_listing(device, name, part):
    (root := device.path / "objects").joinpath("a").mkdir(parents=True)
    for file in (root / "a/b", device.path / "linked"):
        file.write_bytes(b"x")
    (root / "a/c").symlink_to(device.path / "linked")
    fail(device, device.path / name, part)
    store = FolderStore(root)

    with pytest.raises(ObjectStoreError, match=IO_ERROR) as failure:
        await store.get("a/c" if name == "linked" else "a/b", 0, 1)
    assert not isinstance(failure.value, ObjectNotFound)
    with suppress(ObjectStoreError):
        assert {one.key async for one in store.list("a")} == {"a/b", "a/c"}
