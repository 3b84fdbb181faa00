"""A file that cannot be read does not count as absent, and what is written survives a power cut."""

import re

import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.cli.from_kafka.files import write_state
from magnetar.cli.parsing.definitions_file import write_document
from magnetar.cli.saved_contexts import FILE_VARIABLE, SavedContexts
from magnetar.errors import InvalidArgument, StorageError
from server.commands import users
from server.folder_identity import is_copy, renew_identity
from server.local.folder import Folder
from server.local.layout import Layout
from server.parts import _with_secrets_key
from server.security import Security
from server.storage_parts import data_folder, saved_bookie_id
from server.tools import metadata_transfer
from server.tools.export_file import write_export
from server.tools.log_scan import scan_folder
from tests.support.file_faults import IO_ERROR, failing, recorded_syncs, unreadable


def names(file):
    return f"{re.escape(str(file))}: {IO_ERROR}"


def test_an_unreadable_secrets_key_is_not_replaced(tmp_path):
    _with_secrets_key(Security(), tmp_path)
    key = (file := tmp_path / "secrets.key").read_bytes()

    with failing(file):
        _with_secrets_key(Security(), tmp_path)

    assert file.read_bytes() == key


def test_an_unreadable_identity_is_no_proof_of_a_copy(tmp_path):
    renew_identity(tmp_path)

    for file in (tmp_path / "identity").iterdir():
        with unreadable(file), pytest.raises(StorageError, match=f"{IO_ERROR}.*mark-restored"):
            is_copy(tmp_path)

    assert not is_copy(tmp_path)


def test_a_bookie_whose_id_is_unreadable_is_not_new(tmp_path):
    (file := tmp_path / "bookie-id").write_text("b1\n")

    with unreadable(file), pytest.raises(StorageError, match=names(file)):
        saved_bookie_id(tmp_path)


def test_an_unreadable_users_file_keeps_its_users(tmp_path):
    (file := tmp_path / "users.txt").write_text("alice:hash\n")

    with failing(file), pytest.raises(InvalidArgument, match=names(file)):
        users._replace(file, "bob", ["bob:hash"])

    assert {one.name: one.read_text() for one in tmp_path.iterdir()} == {file.name: "alice:hash\n"}


def test_unreadable_contexts_are_not_taken_for_none(tmp_path, monkeypatch):
    monkeypatch.setenv(FILE_VARIABLE, str(file := tmp_path / "contexts.json"))
    SavedContexts().write()

    with unreadable(file), pytest.raises(InvalidArgument, match=names(file)):
        SavedContexts.read()


def test_an_unreadable_local_cluster_is_not_taken_for_none(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    (folder := Folder("one")).path.mkdir(parents=True)
    (file := folder.path / "local-cluster.json").touch()

    with failing(file), failing(folder.path), pytest.raises(OSError, match=IO_ERROR):
        folder.has_cluster()


async def test_tools_do_not_call_an_unreadable_folder_empty(tmp_path):
    with unreadable(tmp_path / "log"), pytest.raises(InvalidArgument, match=IO_ERROR):
        await scan_folder(tmp_path)
    with unreadable(tmp_path / "metadata/CURRENT"), pytest.raises(InvalidArgument, match=IO_ERROR):
        async with metadata_transfer.session({"data": tmp_path}):
            pass


def create_key(file):
    done = CliRunner().invoke(app, ["token", "create-key", str(file)])
    assert done.exit_code == 0, done.output


@pytest.mark.parametrize(
    "write",
    [
        lambda file: write_export(file, {}),
        lambda file: write_document(file, {}),
        lambda file: write_state(file, {}),
        lambda file: users._replace(file, "bob", ["bob:hash"]),
        lambda _file: SavedContexts().write(),
        create_key,
    ],
    ids=["metadata export", "definitions", "state of a move", "users", "contexts", "token key"],
)
def test_a_command_syncs_its_file_and_then_its_folder(tmp_path, monkeypatch, write):
    monkeypatch.setenv(FILE_VARIABLE, str(tmp_path / "file"))

    with recorded_syncs() as synced:
        write(tmp_path / "file")

    assert synced[0].name.startswith("file") and synced[-1] == tmp_path


def test_new_folders_of_a_standalone_are_synced_in_their_parents(tmp_path):
    with recorded_syncs() as synced:
        data = data_folder(tmp_path / "new/data")
        renew_identity(data)

    assert {tmp_path, tmp_path / "new", data} <= {*synced}


def test_the_layout_of_a_local_cluster_is_synced_with_its_folders(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    (folder := Folder("one")).path.parent.mkdir(parents=True)

    with recorded_syncs() as synced:
        folder.write(Layout([]))

    assert {folder.path.parent, folder.path} <= {*synced}
