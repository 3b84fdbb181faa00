"""A server that enforces access control starts only on closed metadata."""

from contextlib import ExitStack

import pytest

from metadata import paths
from metadata.zookeeper.store import ZooKeeperStore
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.processes import ProcessFailed, start, stop
from tests.server.commands import succeed
from tests.server.metadata_login import LOGIN, login_file
from tests.zookeeper_server import running_zookeeper

pytestmark = pytest.mark.extended

ENFORCE = ("--access-control=enforce", "--superuser=root")
ANY_PORTS = ("--port=0", "--http-port=0")


@pytest.fixture(scope="module")
def zookeeper(tmp_path_factory):
    with running_zookeeper(tmp_path_factory.mktemp("zookeeper"), (LOGIN,)) as server:
        yield server


@pytest.fixture
def login(tmp_path):
    return f"--metadata-credentials={login_file(tmp_path)}"


@pytest.fixture
def refusal(tmp_path):
    """Return a function that starts a server, and returns its log unless it becomes ready."""

    def attempt(kind: str, url: str, *options: str) -> str:
        data = [f"--data={tmp_path / 'bookie'}"] if kind == "bookie" else []
        command = magnetar(kind, f"--metadata={url}", *ANY_PORTS, *data, *options)
        (log := tmp_path / "server.log").unlink(missing_ok=True)
        child = start(kind, command, log, tree_environment())
        try:
            child.wait_until_ready(READY)
        except ProcessFailed:
            return log.read_text()
        finally:
            stop([child])
        return ""

    return attempt


@pytest.mark.parametrize("kind", ["broker", "bookie"])
def test_open_zookeeper_is_refused_until_it_is_protected(zookeeper, refusal, login, kind):
    url = f"zk://{zookeeper.address}/{kind}"
    succeed("cluster", "init", f"--metadata={url}")

    error = refusal(kind, url, *ENFORCE, login)

    assert f"everybody can read the metadata at {url}" in error
    assert "cluster protect" in error and "cluster rotate-key" in error
    assert "--access-control off" not in error and "Traceback" not in error
    assert refusal(kind, url, *ENFORCE, "--allow-open-metadata") == ""
    succeed("cluster", "protect", f"--metadata={url}", login)
    assert refusal(kind, url, *ENFORCE, login) == ""


async def test_a_server_without_a_login_is_refused_before_it_creates_a_chroot(zookeeper, refusal):
    error = refusal("broker", f"zk://{zookeeper.address}/new", *ENFORCE)

    assert "has no login" in error and "--metadata-credentials" in error
    store = await ZooKeeperStore.connect(zookeeper.address)
    try:
        assert "new" not in await store.children("/")
    finally:
        await store.close()


@pytest.mark.parametrize("path", ["/", paths.CLUSTER])
async def test_half_closed_metadata_is_refused(zookeeper, refusal, login, path, tmp_path):
    url = f"zk://{zookeeper.address}/{tmp_path.name}"
    succeed("cluster", "init", f"--metadata={url}", login)
    store = await ZooKeeperStore.connect(zookeeper.address, f"/{tmp_path.name}", logins=(LOGIN,))
    try:
        await store.restrict(path, [])
    finally:
        await store.close()

    assert "everybody can read" in refusal("broker", url, *ENFORCE, login)


def test_one_variable_gives_the_login_to_all_commands(zookeeper, refusal, tmp_path, monkeypatch):
    monkeypatch.setenv("MAGNETAR_METADATA_CREDENTIALS", str(login_file(tmp_path)))
    url = f"zk://{zookeeper.address}/variable"

    succeed("cluster", "init", f"--metadata={url}")

    assert refusal("broker", url, *ENFORCE) == ""
    succeed("fsck", f"--metadata={url}")


@pytest.mark.parametrize("mode", ["log", "enforce"])
def test_a_metadata_server_must_require_its_login(tmp_path, refusal, login, mode):
    url = f"served://{LOOPBACK}:{(port := free_port())}"
    options = f"--data={tmp_path / 'metadata'}", f"--port={port}", "--superuser=root", login
    with ExitStack() as stack:
        command = magnetar("metadata", *options, f"--access-control={mode}")
        server = start("metadata", command, tmp_path / "metadata.log", tree_environment())
        stack.callback(stop, [server])
        server.wait_until_ready(READY)
        succeed("cluster", "init", f"--metadata={url}", login)

        error = refusal("broker", url, *ENFORCE, login)

    if mode == "log":
        assert "everybody can read" in error and "start `magnetar metadata` with" in error
    else:
        assert error == "" and "WARNING" not in server.log.read_text()
