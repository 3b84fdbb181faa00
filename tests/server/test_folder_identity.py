"""A standalone notices that its folder was put back, and the command for when it cannot."""

import shutil
import subprocess
import sys

import pytest

from magnetar import Client
from magnetar.runtime.network import Address
from server import folder_identity
from server.folder_identity import is_copy, renew_identity
from server.local.ports import LOOPBACK, free_port
from server.parts import Standalone, serve_standalone
from tests.broker.protocols.kafka.raw import connected


@pytest.fixture(params=["birth time", "change time"])
def data(request, tmp_path, monkeypatch):
    if request.param == "change time":
        monkeypatch.setattr(folder_identity, "_linux_birth_time", lambda _file: "")
    (folder := tmp_path / "data").mkdir()
    assert not is_copy(folder)
    renew_identity(folder)
    return folder


@pytest.mark.parametrize("how", ["moved", "copied over"])
def test_a_folder_that_was_put_back_is_a_copy_until_it_is_renewed(data, how):
    backup = data.with_name("backup")
    for _ in range(10_000):  # file times advance in steps of some milliseconds
        shutil.rmtree(backup, ignore_errors=True)
        if is_copy(shutil.copytree(data, backup)):
            break
    renew_identity(data)

    if how == "moved":
        shutil.rmtree(data)
        backup.rename(data)
    else:
        shutil.copytree(backup, data, dirs_exist_ok=True)

    assert is_copy(data)
    renew_identity(data)
    assert not is_copy(data)
    assert len([*(data / folder_identity.FOLDER_NAME).iterdir()]) == 2


def test_renaming_the_folder_makes_no_copy(data):
    assert not is_copy(data.rename(data.with_name("other")))


def test_a_start_that_fails_to_renew_the_identity_leaves_no_copy(data, monkeypatch):
    def fail(*_):
        raise OSError("the disk is full")

    monkeypatch.setattr(folder_identity, "write_durably", fail)
    renew_identity(data)

    assert not is_copy(data)


async def publish(data) -> tuple[int, int]:
    """Start a standalone, and return the ledger id and the offset of a new message."""
    anywhere, kafka = Address(LOOPBACK, 0), Address(LOOPBACK, free_port())
    async with (
        serve_standalone(Standalone(data, anywhere, anywhere, kafka_port=kafka.port)) as ready,
        Client(f"magnetar://{ready.split()[-1]}") as client,
        await client.create_producer("t") as producer,
        connected(kafka) as raw,
    ):
        sent = await producer.send(b"x")
        return sent.ledger_id, (await raw.offset("t", -1)).offset - 1


@pytest.mark.extended
async def test_a_standalone_skips_offsets_only_after_its_folder_was_put_back(tmp_path):
    data, backup = tmp_path / "data", tmp_path / "backup"
    given = [await publish(data)]
    shutil.copytree(data, backup)
    given.append(await publish(data))
    for _ in range(2):
        shutil.rmtree(data)
        shutil.copytree(backup, data)
        given.append(await publish(data))
    given.append(await publish(data))

    ledger_ids, offsets = zip(*given, strict=True)
    assert [*ledger_ids] == sorted({*ledger_ids})
    assert offsets == (0, 1, offsets[2], offsets[3], offsets[3] + 1)
    assert 1 < offsets[2] < offsets[3]


@pytest.mark.extended
async def test_an_operator_marks_a_restore_from_a_snapshot(tmp_path):
    await publish(tmp_path)

    command = [sys.executable, "-m", "magnetar", "cluster", "mark-restored", "--data", tmp_path]
    subprocess.run(command, check=True, timeout=60)

    assert (await publish(tmp_path))[1] > 1 << 32
