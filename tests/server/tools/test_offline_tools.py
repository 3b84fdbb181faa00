"""`bookie scan`, and `metadata export` and `import`."""

import json
from contextlib import closing
from pathlib import Path

import pytest

from magnetar.errors import AlreadyExists, DiskFailure, InvalidArgument, NotFound, ResourceInUse
from magnetar.runtime.clock import SystemClock
from metadata import paths
from metadata.cluster import initialize_cluster, read_cluster
from metadata.embedded.store import EmbeddedStore
from server.tools.export_file import read_export, write_export
from server.tools.log_scan import scan_folder
from server.tools.metadata_transfer import export_nodes, import_nodes
from serverlib.runtime.file_disk import FileDisk
from tests.bookie.harness import harness
from tests.ledger.cluster import cluster

GOLDEN = Path(__file__).parents[1] / "golden/export.v1.json"
NODES = {"/a": b"", "/a/text": '{"name":"Zürich"}'.encode(), "/a/bytes": b"\x00\xff"}


@pytest.fixture
async def logs(tmp_path):
    async with harness() as bookie:
        await bookie.fill(5)
        await bookie.read(0, fence=True)
        await bookie.crash()
        for name in bookie.disk.names("log-"):
            (tmp_path / name).write_bytes(bookie.disk.files[name].content)
    return sorted(tmp_path.iterdir())


async def test_a_scan_lists_ledgers_and_takes_a_torn_end_for_no_damage(tmp_path, logs):
    logs[-1].write_bytes(logs[-1].read_bytes() + b"half a commit")

    report = await scan_folder(tmp_path)

    [ledger] = report.ledgers
    assert (ledger.ledger_id, ledger.entries, ledger.last_entry, ledger.fenced) == (7, 5, 4, True)
    assert (report.damaged, len(report.torn)) == ([], 1)


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda data: data.replace(b"entry 3", b"Entry 3"), "entry 3 of ledger 7 is damaged"),
        (lambda data: b"m" + data[1:], "32 bytes cannot be identified"),
        (lambda data: data[:32], "the end of the file is missing"),
        (None, "the file is missing"),
    ],
)
async def test_a_scan_names_the_damage(tmp_path, logs, change, problem):
    logs[0].write_bytes(change(logs[0].read_bytes())) if change else logs[0].unlink()

    [flaw] = (await scan_folder(tmp_path)).damaged

    assert (flaw.file, flaw.problem) == (logs[0].name, problem)


async def test_a_scan_refuses_a_running_bookie_and_a_wrong_folder(tmp_path, logs):
    with closing(FileDisk(tmp_path)), pytest.raises(DiskFailure, match="in use"):
        await scan_folder(tmp_path)
    with pytest.raises(InvalidArgument, match="has no log files"):
        await scan_folder(tmp_path / "mistyped")


def test_an_export_is_private_and_replaces_no_file(tmp_path):
    write_export(file := tmp_path / "export", NODES)

    assert file.read_bytes() == GOLDEN.read_bytes() and file.stat().st_mode & 0o077 == 0
    with pytest.raises(InvalidArgument, match="exists"):
        write_export(file, {})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_an_export_may_be_saved_again_by_an_editor(tmp_path, encoding):
    text = json.dumps(json.loads(GOLDEN.read_text()), indent=4, sort_keys=True)
    (tmp_path / "export").write_text(text, encoding, newline="\r\n")

    assert read_export(tmp_path / "export") == NODES


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda text: text[:-20], "incomplete"),
        (lambda text: text.replace("name", "Name"), "changed or damaged"),
        (lambda _: "[]", "not written by"),
    ],
)
def test_a_damaged_export_is_refused(tmp_path, change, error):
    (tmp_path / "export").write_text(change(GOLDEN.read_text()))

    with pytest.raises(InvalidArgument, match=error):
        read_export(tmp_path / "export")


async def test_only_a_stopped_cluster_moves_and_only_as_a_whole_into_an_empty_store():
    async with cluster("a") as world:
        await initialize_cluster(world.session, random_bytes=bytes, clock=SystemClock())
        with pytest.raises(ResourceInUse, match=r"still running \(registered: a\);"):
            await export_nodes(world.session)
        await world.unregister("a")
        nodes = await export_nodes(world.session)
    target = EmbeddedStore.open(None).open_session()

    with pytest.raises(InvalidArgument):
        await import_nodes(target, {**nodes, "/too/large": bytes(2 << 20)})
    with pytest.raises(NotFound):
        await read_cluster(target)
    await import_nodes(target, nodes)
    with pytest.raises(AlreadyExists, match="such as /cluster"):
        await import_nodes(target, {**nodes, paths.CLUSTER: b"another"})

    assert await export_nodes(target) == nodes
