"""The steps of docs/operating/encryption.md, on real processes."""

import asyncio
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import aiohttp
import pytest

from magnetar.enums import TlsMode
from magnetar.errors import ConnectionFailed
from magnetar.sync import Client
from magnetar.tokens import Key
from server.local.commands import READY, magnetar
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from serverlib.runtime.tls import TlsSettings, client_context
from tests.certificates import Authority, options
from tests.chaos.traffic import read_log
from tests.programs import needs
from tests.server.commands import run
from tests.server.load import PROGRESS_LIMIT_S, TOPIC, Load
from tests.server.metadata_login import LOGIN, login_file
from tests.server.standalone import Standalone
from tests.zookeeper_server import running_zookeeper

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SECRET = "a secret of thirty-two bytes or more"


class Secrets:
    """The files of a cluster, and the options that name them."""

    def __init__(self, folder: Path) -> None:
        self.tls = tls = Authority(folder).issue("node", mutual=True, mode=TlsMode.PERMISSIVE)
        (folder / "key").write_text(SECRET)
        self.login = f"--metadata-credentials={login_file(folder)}"
        self.certificate = [
            f"--tls-certificate={tls.certificate}",
            f"--tls-key={tls.key}",
            f"--tls-trust-certs={tls.trust_certs}",
        ]
        self.accept_both = [
            *options(tls),
            self.login,
            "--access-control=log",
            f"--token-key={folder / 'key'}",
            "--superuser=root",
        ]
        self.enforce = ["--tls-mode=required", "--access-control=enforce"]

    def give_to_clients(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("MAGNETAR_TOKEN", token("root"))
        monkeypatch.setenv("MAGNETAR_TLS_TRUST_CERTS", self.tls.trust_certs)
        monkeypatch.setenv("MAGNETAR_TLS_CERTIFICATE", self.tls.certificate)
        monkeypatch.setenv("MAGNETAR_TLS_KEY", self.tls.key)


def token(role: str) -> str:
    return Key("HS256", SECRET.encode()).sign({"sub": role})


@pytest.fixture
def secrets(tmp_path: Path) -> Secrets:
    return Secrets(tmp_path)


@pytest.fixture(params=["served", "zookeeper"])
def open_cluster(
    request: pytest.FixtureRequest, tmp_path: Path, secrets: Secrets
) -> Iterator[tuple[ProcessCluster, str]]:
    """With the URL of its metadata over TLS."""
    if request.param == "served":
        with ProcessCluster(tmp_path / "cluster") as cluster:
            yield cluster, cluster.metadata_url
        return
    with (
        running_zookeeper(tmp_path / "zookeeper", (LOGIN,), secrets.tls) as zookeeper,
        ProcessCluster(tmp_path / "cluster", metadata_url=f"zk://{zookeeper.address}/m") as cluster,
    ):
        yield cluster, f"zk+tls://{LOOPBACK}:{zookeeper.tls_port}/m"


def test_a_running_cluster_is_secured_without_a_failed_send(
    open_cluster: tuple[ProcessCluster, str], secrets: Secrets, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, metadata_url = open_cluster
    metadata = f"--metadata={metadata_url}"
    tls_ports = {name: free_port() for name in cluster.broker_names}
    tls_url = "magnetar+tls://" + ",".join(f"{LOOPBACK}:{port}" for port in tls_ports.values())

    def command(name: str) -> None:
        status, _, output = run("cluster", name, metadata, secrets.login, *secrets.certificate)
        assert status == 0, output

    with Load(cluster.service_url, "plain") as plain:
        for name in cluster.children:
            own = [] if name == "metadata" else [metadata]
            own += [f"--tls-port={tls_ports[name]}"] if name in tls_ports else []
            cluster.restart(name, *secrets.accept_both, *own)
            plain.wait_for_progress()
        logs = "".join(cluster.children[name].log.read_text() for name in tls_ports)
        assert "the client 127.0.0.1 does not use TLS" in logs
        secrets.give_to_clients(monkeypatch)
        encrypted = Load(tls_url, "encrypted")
    with encrypted:
        if metadata_url.startswith("zk"):
            command("protect")
        # Each process that restarts below knows the new key only, and meets those that did not.
        command("rotate-key")
        for name in cluster.children:
            cluster.restart(name, *secrets.enforce)
            encrypted.wait_for_progress()
        command("rotate-key")
        cluster.restart("broker-1")
        encrypted.wait_for_progress()

    log = asyncio.run(read_log(tls_url, TOPIC))
    for load in (plain, encrypted):
        assert load.failures == [] and len(load.confirmed) == load.sent
        load.check(log)
    for port in tls_ports.values():  # one of them has to ask the other
        status, _, output = run(
            "admin", "topics", "stats", TOPIC, f"--url=magnetar+tls://{LOOPBACK}:{port}"
        )
        assert status == 0, output
    with (
        pytest.raises(ConnectionFailed),
        Client(cluster.service_url, operation_timeout_seconds=2) as unencrypted,
    ):
        unencrypted.create_producer(TOPIC)
    status, _, output = run("cluster", "init", metadata, *secrets.certificate)
    assert status == 1 and "--metadata-credentials" in output
    # The restarts left copies missing, which the bookies replace among themselves.
    deadline_s = time.monotonic() + PROGRESS_LIMIT_S
    while (checked := run("fsck", metadata, secrets.login, *secrets.certificate))[0] != 0:
        assert time.monotonic() < deadline_s, checked


async def ask(
    port: int, path: str, tls: TlsSettings | None, role: str = "", body: object = None
) -> tuple[int, str]:
    async with (
        aiohttp.ClientSession() as session,
        session.request(
            "GET" if body is None else "POST",
            f"{'https' if tls else 'http'}://{LOOPBACK}:{port}{path}",
            headers={"Authorization": f"Bearer {token(role)}"} if role else {},
            json=body,
            ssl=client_context(tls) if tls else True,
        ) as answer,
    ):
        return answer.status, await answer.text()


async def test_the_http_ports_of_bookies_and_metadata_are_guarded(
    tmp_path: Path, secrets: Secrets
) -> None:
    tls, ports = secrets.tls, {"metadata": free_port(), "bookie-1": free_port()}
    with ProcessCluster(tmp_path / "cluster", bookies=1, brokers=0) as cluster:
        for name, port in ports.items():
            cluster.restart(name, *secrets.accept_both, *secrets.enforce, f"--http-port={port}")
            for path in ("/healthz", "/readyz"):
                assert (await ask(port, path, None))[0] == 200
            assert (await ask(port, "/metrics", None, "app"))[0] == 400
            assert (await ask(port, "/metrics", tls))[0] == 401
            assert (await ask(port, "/metrics", tls, "app"))[0] == 403
            assert (await ask(port, "/metrics", tls, "root"))[0] == 200

        body = {"reason": "a test", "read_only": False}
        for action in ("accept-loss", "read-only", "gc"):
            for role, status in (("", 401), ("app", 403), ("root", 200)):
                assert (await ask(port, f"/v1/bookie/{action}", tls, role, body))[0] == status
        assert (await ask(port, "/v1/bookie", tls, "app"))[0] == 403
        log = cluster.children["bookie-1"].log.read_text()
        assert re.search(r"POST /v1/bookie/accept-loss by .*root.*: done", log)


@needs("unshare", "nsenter", "ip", "curl")
@pytest.mark.parametrize("guarded", [False, True])
def test_open_processes_refuse_unknown_names_beyond_loopback(
    tmp_path: Path, secrets: Secrets, guarded: bool
) -> None:
    if subprocess.run(["unshare", "--net", "true"], capture_output=True).returncode:
        pytest.skip("needs a network namespace, so that no other machine reaches the ports")
    metadata = f"--metadata=served://{LOOPBACK}:2180"
    common = ["--host=0.0.0.0", *secrets.accept_both, *(secrets.enforce if guarded else [])]
    with ExitStack() as stack:
        namespace = start(
            "namespace",
            ["unshare", "--net", "sh", "-ec", "ip link set lo up; echo entered; exec sleep 600"],
            tmp_path / "namespace.log",
        )
        stack.callback(namespace.kill)
        namespace.wait_until_ready("entered")
        inside = ["nsenter", f"--target={namespace.pid}", "--net"]
        for name, port, own in (
            ("metadata", 8001, []),
            ("bookie", 8002, [metadata, f"--advertised={LOOPBACK}"]),
        ):
            command = magnetar(name, f"--data={tmp_path / name}", f"--http-port={port}", *own)
            child = start(name, [*inside, *command, *common], tmp_path / f"{name}.log")
            stack.callback(stop, [child])
            child.wait_until_ready(READY)
            initialize = magnetar("cluster", "init", metadata, secrets.login, *secrets.certificate)
            subprocess.run([*inside, *initialize], check=True)
            curl = "curl", "-sS", "--noproxy", "*", "-H", "Host: page.example"
            page = subprocess.check_output([*inside, *curl, f"{LOOPBACK}:{port}/readyz"], text=True)

            assert ("--allowed-host" in page) != guarded


def test_standalone_needs_only_a_certificate(tmp_path: Path, secrets: Secrets) -> None:
    server = Standalone(tmp_path / "data")
    server.start(*secrets.certificate)
    try:
        status, _, output = run(
            f"--tls-trust-certs={secrets.tls.trust_certs}",
            "produce",
            TOPIC,
            "-m",
            "x",
            "--url",
            server.url.replace("://", "+tls://"),
        )
        assert status == 0, output
    finally:
        server.kill()


def test_only_brokers_need_a_certificate_with_plain_storage(
    tmp_path: Path, secrets: Secrets
) -> None:
    given = [*secrets.certificate, "--plain-storage"]
    with (
        ProcessCluster(tmp_path / "cluster", brokers=1, broker_options=given) as cluster,
        Client(
            cluster.service_url.replace("://", "+tls://"),
            tls_trust_certs_file_path=secrets.tls.trust_certs,
        ) as client,
    ):
        client.create_producer(TOPIC).send(b"x")


def test_options_that_do_not_fit_stop_the_start(tmp_path: Path, secrets: Secrets) -> None:
    for process, given, advice in (
        ("standalone", ["--tls-mode=required"], "needs --tls-certificate"),
        ("standalone", options(secrets.tls), "needs --tls-port"),
        ("standalone", [*secrets.certificate, "--advertised=127.0.0.2"], "not for the host"),
        ("metadata", ["--access-control=enforce"], "needs --metadata-credentials"),
    ):
        status, _, output = run(process, f"--data={tmp_path}", "--port=0", "--http-port=0", *given)

        assert status != 0 and advice in output and "Traceback" not in output
