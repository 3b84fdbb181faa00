"""`magnetar backup`, against a broker in the SDK's own loop."""

import json
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from broker.node import BrokerNode
from ledger.backup.manifest import decode_summary, encode_summary
from magnetar import Client as AsyncClient
from magnetar.admin.sync import Backups
from magnetar.cli.app import app
from magnetar.errors import ConnectionFailed, NotOwner
from magnetar.sync import THREAD, Client
from serverlib.runtime.folder_store import FolderStore
from serverlib.runtime.object_store import ObjectStoreError
from tests.broker.backing_up import BACKUP_LIMITS, backed_up, ended
from tests.memory_objects import flipped
from tests.s3_server import KEYS
from tests.support.cluster import InProcessCluster


@dataclass
class Site:
    node: BrokerNode
    folder: Path

    def run(self, *words):
        return offline(*words, "--url", f"magnetar://{self.node.address}")


def offline(*words):
    return CliRunner().invoke(app, ["backup", *map(str, words)])


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr("server.commands.backup.POLL_S", 0.005)
    monkeypatch.setattr("ledger.backup.runner.PROGRESS_INTERVAL_S", 0.005)
    stack, folder = AsyncExitStack(), tmp_path / "my store"
    folder.mkdir()

    async def start():
        made = await stack.enter_async_context(InProcessCluster())
        return await stack.enter_async_context(
            made.broker("b1", object_store=FolderStore(folder), backup=BACKUP_LIMITS)
        )

    node = THREAD.run(start())
    with Client(f"magnetar://{node.address}") as client:
        client.create_producer("orders").send(b"one")
    yield Site(node, folder)
    THREAD.run(stack.aclose())


def failing_at_first(monkeypatch, *errors):
    status, left = Backups.status, [*errors]

    def failing(self):
        if left:
            raise left.pop()
        return status(self)

    monkeypatch.setattr(Backups, "status", failing)


def test_a_backup_says_what_it_is_and_how_to_restore_it(site, monkeypatch):
    none = site.run("status")
    assert none.exit_code == 1 and "has made no backup" in none.stderr

    failing_at_first(monkeypatch, ConnectionFailed("it restarts"), NotOwner("it is stopping"))
    done = site.run()
    first = json.loads(site.run("status", "--json").stdout)["complete"]
    assert done.exit_code == 0 and "reading metadata" in done.stderr
    assert f"magnetar restore '{site.folder}' {first['backup_id']}" in done.stdout

    second = json.loads(site.run("--full", "--keep", "1", "--json").stdout)
    assert (second["state"], second["deleted_backups"]) == ("complete", 1)
    assert "after 'status'" in offline("--json", "status").stderr

    failing_at_first(monkeypatch, KeyboardInterrupt())
    interrupted = site.run()
    assert interrupted.exit_code == 130 and "goes on" in interrupted.stderr
    assert THREAD.run(ended(site.node)).state == "complete"


@pytest.mark.extended
def test_the_exit_status_tells_of_each_problem(site, monkeypatch):
    async def refuse(*_):
        raise ObjectStoreError("no permission")

    assert site.run().exit_code == 0
    monkeypatch.setattr(FolderStore, "delete", refuse)
    assert site.run("--full", "--keep", "1", "--no-wait").exit_code == 0
    while "deleting old" not in (shown := site.run("status")).stdout:
        assert shown.exit_code == 0 and "ended" not in shown.stdout.partition("The last")[0]
    assert site.run("cancel").exit_code == 0
    shown = site.run("status")
    assert shown.exit_code == 1 and "is complete, but older backups" in shown.stderr

    monkeypatch.setattr("ledger.backup.repository.BackupRepository.list", refuse)
    failed = site.run()
    assert failed.exit_code == 1 and "failed: no permission" in failed.stderr
    assert "magnetar restore" not in failed.stdout
    assert "The last complete backup" in site.run("status").stdout


@pytest.mark.extended
def test_list_and_verify_read_the_store_without_a_cluster(site):
    assert "has no backup" in offline("list", site.folder).stderr
    backup_id = json.loads(site.run("--json").stdout)["backup_id"]
    listed = offline("list", site.folder)
    assert backup_id in listed.stdout and listed.stdout == site.run("list").stdout
    assert "is intact" in offline("verify", site.folder).stdout

    segment, *_ = sorted(site.folder.glob("backups/*/ledgers/*/*"))
    whole = segment.read_bytes()
    for damaged in (flipped(whole, len(whole) // 2), whole + b"x"):
        segment.write_bytes(damaged)
        checked = offline("verify", site.folder)
        assert checked.exit_code == 1 and "copies the damaged objects again" in checked.stderr
        assert segment.name in checked.stdout and "orders" in checked.stdout
    segment.write_bytes(flipped(whole, len(whole) // 2))
    assert site.run().exit_code == 0
    assert json.loads(offline("verify", site.folder, "--json").stdout)["problems"] == []
    assert offline("verify", site.folder, backup_id).exit_code == 1

    (summary,) = site.folder.glob(f"backups/*/summaries/{backup_id}")
    other = replace(decode_summary(summary.read_bytes()), series="other", backup_id="theirs")
    (theirs := site.folder / "backups/other/summaries").mkdir(parents=True)
    (theirs / "theirs").write_bytes(encode_summary(other))
    assert "theirs" in offline("list", site.folder).stdout
    assert "theirs" not in site.run("list").stdout
    assert "several clusters" in str(offline("verify", site.folder).exception)
    assert "manifests/theirs" in offline("verify", site.folder, "theirs").stdout

    summary.write_bytes(b"{}")
    listed = offline("list", site.folder)
    assert listed.exit_code == 1 and f"summaries/{backup_id}" in listed.stderr


@pytest.mark.extended
def test_a_bucket_is_listed_and_verified_without_showing_its_keys(s3, tmp_path):
    async def back_up():
        objects = s3.store(bucket)
        async with InProcessCluster() as made, made.broker("b1", object_store=objects) as node:
            async with AsyncClient(f"magnetar://{node.address}") as client:
                await (await client.create_producer("orders")).send(b"one")
            return await backed_up(node)

    bucket, keys = s3.new_bucket(), tmp_path / "keys"
    keys.write_text(f"aws_access_key_id={KEYS.key_id}\naws_secret_access_key=test-secret\n")
    made = THREAD.run(back_up())
    store = [made.location, "--backup-store-endpoint", s3.endpoint]
    store += ["--backup-store-credentials", keys]
    for key in ("postgres//dump.sql", "postgres/../a", "50% ü/\t", "notes.txt"):
        s3.put_foreign(bucket, f"some/prefix/backups/{key}")
    for command in ("list", "verify"):
        done = offline(command, *store)
        assert done.exit_code == 0 and made.backup_id in done.stdout, done.exception

    s3.on_request = lambda request: ("403 Forbidden", "<Error><Code>AccessDenied</Code></Error>")
    for command in ("list", "verify"):
        done = offline(command, *store)
        assert isinstance(done.exception, ObjectStoreError)
        assert "test-secret" not in f"{done.output}{done.exception}"
