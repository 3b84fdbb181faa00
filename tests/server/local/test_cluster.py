"""The folder, processes and context of a local cluster, with shell scripts as its servers."""

import socket
import subprocess
from dataclasses import replace

import pytest
import typer
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.cli.saved_contexts import URL_VARIABLE, SavedContexts
from magnetar.errors import InvalidArgument, NotSupported, ResourceInUse
from server.commands import cluster_tools, local_context
from server.commands.log_tail import print_logs
from server.local import detached, download, zookeeper
from server.local.cluster import LocalCluster, StartOptions
from server.local.commands import READY, Server
from server.local.folder import Folder, exclusive
from server.local.layout import MAIN, Layout
from server.local.ports import LOOPBACK, free_port
from server.local.processes import ProcessFailed

OPTIONS = StartOptions(
    bookies=1, brokers=1, store="embedded", port=None, http_port=None, protocols=(), usual_ports={}
)


@pytest.fixture
def failing():
    """The names of the servers that exit instead of getting ready."""
    return set()


@pytest.fixture
def children(monkeypatch):
    started = []
    start = detached.start

    def recorded(*arguments):
        started.append(start(*arguments))
        return started[-1]

    monkeypatch.setattr(detached, "start", recorded)
    yield started
    for child in started:
        child.kill()


@pytest.fixture
def cluster(home, children, failing, monkeypatch):
    def command(server, *_):
        script = f"echo '{READY}'; exec /bin/sleep 600"
        return ["/bin/sh", "-c", "echo no disk" if server.name in failing else script]

    monkeypatch.setattr(Server, "command", command)
    monkeypatch.setattr(LocalCluster, "_initialize", lambda *_: None)
    with exclusive(print) as guard:
        yield LocalCluster(Folder("local"), guard, print)


def running(cluster):
    return {file.stem for file in cluster.folder.path.glob("*.pid") if detached.running_pid(file)}


def test_a_recycled_pid_is_not_signalled(cluster):
    cluster.start(OPTIONS)
    cluster.kill(["broker-1"])
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as other:
        cluster.folder.pid_file("broker-1").write_text(str(other.pid))

        assert [server.name for server in cluster.stop()] == ["metadata", "bookie-1"]
        cluster.purge()

    assert other.returncode == 0


def test_a_failed_creation_leaves_nothing(cluster, children, failing):
    failing.add("broker-1")

    with pytest.raises(ProcessFailed, match=r"broker-1 exited.*no disk"):
        cluster.start(OPTIONS)

    assert [child.alive for child in children] == [False] * 3
    assert not cluster.folder.path.exists()


def test_a_failed_start_or_addition_keeps_what_was_there(cluster, failing):
    cluster.start(OPTIONS)
    cluster.stop(["bookie-1", "broker-1"])
    before = cluster.folder.read()
    failing.update(["broker-1", "broker-3"])

    with pytest.raises(ProcessFailed):
        cluster.start(OPTIONS)
    with pytest.raises(ProcessFailed):
        cluster.add("broker", 2)

    assert running(cluster) == {"metadata"}
    assert cluster.folder.read() == before


def test_a_taken_port_is_refused_before_anything_starts(cluster, children):
    port = free_port()
    cluster.start(replace(OPTIONS, usual_ports={MAIN: port}))
    cluster.stop()

    with socket.create_server((LOOPBACK, port)):
        with pytest.raises(ResourceInUse, match=f"port {port} of broker-1"):
            cluster.start(OPTIONS)
        cluster.purge()
        with pytest.raises(ResourceInUse, match=f"port {port}"):
            cluster.start(replace(OPTIONS, port=port))
        assert len(children) == 3
        cluster.start(replace(OPTIONS, usual_ports={MAIN: port}))

    assert port not in cluster.folder.read().ports


def test_a_stopped_cluster_keeps_its_ports_from_others(cluster):
    port = free_port()
    Folder("other").write(Layout([Server("metadata", "metadata", port, {})]))

    cluster.start(replace(OPTIONS, usual_ports={MAIN: port}))

    assert port not in cluster.folder.read().ports


def test_a_refused_command_changes_nothing(cluster):
    cluster.start(OPTIONS)

    with pytest.raises(InvalidArgument, match="no server 'broker-9'"):
        cluster.kill(["broker-1", "broker-9"])
    with pytest.raises(InvalidArgument, match="with --store embedded, not zookeeper"):
        cluster.start(replace(OPTIONS, store="zookeeper"))
    with pytest.raises(InvalidArgument, match="at most 32"):
        cluster.add("bookie", 10**9)

    assert len(running(cluster)) == len(cluster.folder.read().servers) == 3


def test_only_the_files_of_a_cluster_are_deleted(cluster):
    cluster.start(OPTIONS)
    notes = cluster.folder.path / "notes"
    notes.mkdir()
    (notes / "mine").touch()
    (cluster.folder.path / "bookie-1").symlink_to(notes)

    cluster.purge()
    for command in cluster.purge, lambda: cluster.start(OPTIONS):
        with pytest.raises(InvalidArgument, match="is no local cluster"):
            command()

    assert sorted(cluster.folder.path.rglob("*")) == [notes, notes / "mine"]


@pytest.mark.parametrize("name", ["", "..", "a/b"])
def test_a_name_is_no_path(home, name):
    with pytest.raises(InvalidArgument, match="invalid cluster name"):
        Folder(name)


def test_without_java_only_a_new_cluster_falls_back(cluster, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("JAVA_HOME", raising=False)
    cluster.start(replace(OPTIONS, store=None))
    cluster.kill()
    layout = cluster.folder.read()
    assert "no `java`" in layout.store_reason
    cluster.folder.write(Layout([replace(layout.store, role="zookeeper"), *layout.servers[1:]]))

    with pytest.raises(NotSupported, match="needs ZooKeeper, but there is no `java`"):
        cluster.start(replace(OPTIONS, store=None))


def test_damaged_jars_are_not_run(home, monkeypatch, tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/java").touch(0o700)
    monkeypatch.setenv("JAVA_HOME", str(tmp_path))
    monkeypatch.delenv("ZOOKEEPER_JARS", raising=False)
    monkeypatch.setattr(zookeeper, "DEBIAN_JARS", tmp_path / "none")
    for line in download.LISTING.read_text().splitlines()[1:]:
        (tmp_path / line.rpartition("/")[2]).touch()

    with pytest.raises(NotSupported, match="cannot download file:"):
        zookeeper.find_zookeeper(tmp_path, print)


@pytest.mark.parametrize("name", ["", "local", "production"])
def test_the_contexts_of_the_user_stay(cluster, name):
    before = SavedContexts(name, {name: {URL_VARIABLE: "magnetar://mine"}} if name else {})
    before.write()
    cluster.start(OPTIONS)

    local_context.save(cluster.folder, select=True)
    during = SavedContexts.read()
    local_context.release(cluster.folder, remove=True)

    expected = "magnetar://mine" if name else cluster.folder.read().service_url
    assert during.named(during.current) == {URL_VARIABLE: expected}
    assert SavedContexts.read() == before


@pytest.mark.parametrize("command", ["fsck --repair", "cluster health", "cluster decommission b"])
def test_the_tools_find_the_metadata_of_the_selected_local_cluster(cluster, command, monkeypatch):
    def show_url(context, _tool, **_options):
        typer.echo(context.params["metadata"])
        raise typer.Exit

    def run(line):
        return CliRunner().invoke(app, line.split())

    monkeypatch.setattr(cluster_tools, "run_tool", show_url)
    monkeypatch.delenv("MAGNETAR_METADATA", raising=False)
    cluster.start(OPTIONS)
    local_context.save(cluster.folder, select=True)
    url = cluster.folder.read().store.metadata_url

    assert run(command).stdout.strip() == url
    assert run(f"{command} --metadata zk://given").stdout.strip() == "zk://given"
    monkeypatch.setenv(URL_VARIABLE, "magnetar://another")
    assert run(command).exit_code == 2
    assert run(f"--context local {command}").stdout.strip() == url
    SavedContexts("local", {"local": {URL_VARIABLE: "magnetar://mine"}}).write()
    assert "Missing option '--metadata'" in run(f"--context local {command}").stderr


@pytest.mark.parametrize(("lines", "expected"), [(0, ""), (1, "a | 2\n"), (9, "a | 1\na | 2\n")])
def test_logs_have_the_last_whole_lines(tmp_path, capsys, lines, expected):
    (tmp_path / "a.log").write_text("1\n2\nunfinished")

    print_logs([tmp_path / "a.log", tmp_path / "missing.log"], lines=lines, follow=False)

    assert capsys.readouterr().out == expected
