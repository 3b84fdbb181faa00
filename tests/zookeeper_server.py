"""A real ZooKeeper for tests: one process, on a free loopback port, in its own folder.

    with running_zookeeper(directory) as server:
        store = await ZooKeeperStore.connect(server.address, "/chroot")

The tick is 500 ms, so the shortest session timeout is 1 s. It runs the jars in the folder that
ZOOKEEPER_JARS names, or those of `make zookeeper`, or else Debian's.
"""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from metadata.credentials import Logins
from server.local.zookeeper import serves
from serverlib.runtime.tls import TlsSettings
from tests.programs import skip_for

DOWNLOADED = Path(__file__).resolve().parents[1] / ".cache/zookeeper"
OWN_JARS = os.environ.get("ZOOKEEPER_JARS") or (DOWNLOADED if DOWNLOADED.exists() else "")
JARS = Path(OWN_JARS or "/usr/share/java").resolve()
# Debian's zookeeper.jar does not name all the parts of Netty that TLS needs.
CLASS_PATH = (
    f"{JARS}/*"
    if OWN_JARS
    else ":".join(
        f"{JARS / name}.jar"
        for name in (
            "zookeeper",
            "netty-codec",
            "netty-resolver",
            "netty-transport-native-unix-common",
        )
    )
)
TICK_MS = 500
START_TIMEOUT_S = 90.0
_AUTH = "org.apache.zookeeper.server.auth"


def missing_for_zookeeper() -> list[str]:
    """Return the programs that this machine lacks to run ZooKeeper."""
    missing = [] if shutil.which("java") else ["java"]
    return missing if any(JARS.glob("zookeeper*.jar")) else [*missing, "ZooKeeper"]


class ZooKeeperServer:
    """A server process that can be killed, paused and restarted with the same data and port.

    With `tls` it also has a `tls_port`, which requires a client certificate.
    """

    def __init__(
        self,
        directory: Path,
        logins: Logins = (),
        tls: TlsSettings | None = None,
        java_options: Sequence[str] = (),
    ) -> None:
        self._java_options = java_options
        self._logins = logins
        self._tls = tls
        self.tls_port = _free_port()
        self.directory = directory
        self.port = _free_port()
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def pid(self) -> int:
        assert self._process is not None, "ZooKeeper is not running"
        return self._process.pid

    def start(self) -> None:
        """Start the server, and wait until it serves."""
        self.directory.mkdir(parents=True, exist_ok=True)
        configuration = self.directory / "zoo.cfg"
        configuration.write_text(
            f"tickTime={TICK_MS}\ndataDir={self.directory / 'data'}\nclientPort={self.port}\n"
            "clientPortAddress=127.0.0.1\nadmin.enableServer=false\nmaxClientCnxns=0\n"
            f"4lw.commands.whitelist=srvr\n{self._tls_lines()}"
        )
        with (self.directory / "zookeeper.log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    "java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
                    "-Xshare:auto", "-Dzookeeper.forceSync=no", "-Dlog4j.rootLogger=WARN",
                    *self._sasl_options(), *self._java_options,
                    "-cp", f"{self.directory}:{CLASS_PATH}",
                    "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(configuration),
                ],
                stdout=log,
                stderr=log,
                start_new_session=True,
            )  # fmt: skip
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while not serves(self.port):
            if self._process.poll() is not None or time.monotonic() > deadline_s:
                self.kill()
                log_text = (self.directory / "zookeeper.log").read_text(errors="replace")
                raise RuntimeError(f"ZooKeeper did not start:\n{log_text[-3000:]}")
            time.sleep(0.05)

    def _tls_lines(self) -> str:
        if self._tls is None:
            return ""
        key = serialization.load_pem_private_key(Path(self._tls.key).read_bytes(), None)
        pkcs8 = key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        both = self.directory / "key-store.pem"
        both.write_bytes(pkcs8 + Path(self._tls.certificate).read_bytes())
        return (
            f"secureClientPort={self.tls_port}\nsecureClientPortAddress=127.0.0.1\n"
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n"
            f"ssl.keyStore.location={both}\nssl.trustStore.location={self._tls.trust_certs}\n"
        )

    def _sasl_options(self) -> list[str]:
        if not self._logins:
            return []
        users = " ".join(f'user_{one.user}="{one.password}"' for one in self._logins)
        jaas = self.directory / "jaas.conf"
        jaas.write_text(f"Server {{ {_AUTH}.DigestLoginModule required {users}; }};")
        return [
            "-Dzookeeper.fips-mode=false",
            f"-Djava.security.auth.login.config={jaas}",
            f"-Dzookeeper.authProvider.sasl={_AUTH}.SASLAuthenticationProvider",
        ]

    def pause(self) -> None:
        """Pause the process, which leaves all connections open."""
        os.kill(self.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)  # all its threads

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def kill(self) -> None:
        """Kill the process, and keep its data."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.wait()


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


@contextlib.contextmanager
def running_zookeeper(
    directory: Path, logins: Logins = (), tls: TlsSettings | None = None
) -> Iterator[ZooKeeperServer]:
    """Run a server during the block, or skip the test if ZooKeeper is not installed."""
    missing = missing_for_zookeeper()
    if missing:
        skip_for(*missing)
    server = ZooKeeperServer(directory, logins, tls)
    server.start()
    try:
        yield server
    finally:
        server.kill()


@pytest.fixture(scope="session")
def zookeeper(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeperServer]:
    """Yield one server for the whole test session.

    Each test uses its own chroot. A test that kills or pauses the server must leave it running.
    """
    with running_zookeeper(tmp_path_factory.mktemp("zookeeper")) as server:
        yield server
