"""TLS, SASL and ACLs on a real ZooKeeper."""

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from magnetar.errors import ConnectionFailed, InvalidArgument, Unauthorized
from magnetar.runtime.clock import SystemClock
from metadata.credentials import Login, Subject, passwords_only, read_logins
from metadata.store import SessionState
from metadata.zookeeper.acls import restrict_all
from metadata.zookeeper.store import ZooKeeperStore
from serverlib.runtime.tls import TlsSettings, client_context
from tests.certificates import Authority
from tests.metadata.waiting import Signal, States
from tests.zookeeper_server import ZooKeeperServer, running_zookeeper

pytestmark = pytest.mark.slow

OURS, OTHER = Login("magnetar", "a secret: long"), Login("other", "another")


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def tls(authority: Authority) -> TlsSettings:
    return authority.issue("node", ("127.0.0.1",))


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, tls: TlsSettings) -> Iterator[ZooKeeperServer]:
    with running_zookeeper(tmp_path_factory.mktemp("zookeeper"), (OURS, OTHER), tls) as running:
        yield running


@asynccontextmanager
async def session(
    address: str, chroot: str, *logins: Login | Subject, tls: TlsSettings | None = None
) -> AsyncIterator[ZooKeeperStore]:
    store = await ZooKeeperStore.connect(
        address, chroot, logins=logins, tls=None if tls is None else lambda: client_context(tls)
    )
    try:
        yield store
    finally:
        await store.close()


async def assert_closed(address: str, paths: list[str]) -> None:
    for logins in ((), (OTHER,)):
        async with session(address, "", *logins) as outsider:
            for path in paths:
                with pytest.raises(Unauthorized, match="--metadata-credentials"):
                    await outsider.get(path)
                with pytest.raises(Unauthorized):
                    await outsider.put(path, b"changed", 0)


async def test_a_new_cluster_is_closed_to_others(server: ZooKeeperServer) -> None:
    async with session(server.address, "/apps/new", OURS) as store:
        await store.create("/a/b", b"secret", ephemeral=True)

        await assert_closed(server.address, ["/apps/new", "/apps/new/a", "/apps/new/a/b"])
        async with session(server.address, "/apps/neighbour") as neighbour:
            await neighbour.create("/x", b"")


async def test_a_running_cluster_is_protected_and_opened_again(server: ZooKeeperServer) -> None:
    async with (
        session(server.address, "/old") as anonymous,
        session(server.address, "/old", OURS) as running,
        session(server.address, "/old", OURS) as command,
    ):
        paths = [f"/a/{number}" for number in range(100)]
        for path in paths:
            await running.create(path, b"x")
        assert (await anonymous.get("/a/0")).value == b"x"

        assert await restrict_all(command, [OURS.user], SystemClock()) == len(paths) + 2
        await running.create("/later", b"")

        await assert_closed(server.address, [f"/old{path}" for path in ("", "/later", *paths)])
        await restrict_all(command, [], SystemClock())
        assert (await anonymous.get("/a/0")).value == b"x"


async def test_a_wrong_password_is_named(server: ZooKeeperServer) -> None:
    with pytest.raises(Unauthorized, match=r"refused the user or password.*fips-mode=false"):
        await ZooKeeperStore.connect(server.address, "/x", logins=(Login(OURS.user, "wrong"),))


async def test_a_refused_login_is_read_again(server: ZooKeeperServer, tmp_path: Path) -> None:
    (file := tmp_path / "logins").write_text(f"{OURS.user}:{OURS.password}")
    (login,) = read_logins(str(file))
    async with session(server.address, "/renewed", login) as store:
        states, changed = States(store), Signal()
        store.on_session(lambda _state: changed())
        object.__setattr__(login, "password", "withdrawn")  # as if ZooKeeper had another one

        store._drop_link()
        await changed.until(lambda: states.seen.count(SessionState.CONNECTED) == 2)

        await store.get("/")
        assert SessionState.LOST not in states.seen


async def test_a_connection_that_breaks_during_a_login_costs_no_session(
    server: ZooKeeperServer,
) -> None:
    async with session(server.address, "/interrupted", OURS) as store:
        states, connection = States(store), store._client._connection
        submit, breaks = connection._submit, [store._drop_link]

        def break_instead_of_login(request: object, *rest: object) -> None:
            is_login = type(request).__name__ == "SASL"
            breaks.pop()() if is_login and breaks else submit(request, *rest)

        connection._submit = break_instead_of_login
        store._drop_link()
        changed = Signal()
        store.on_session(lambda _state: changed())
        await changed.until(lambda: states.seen.count(SessionState.CONNECTED) == 2)

        await store.get("/")
        assert not breaks and SessionState.LOST not in states.seen


async def test_a_server_without_sasl_is_named(tmp_path: Path) -> None:
    with running_zookeeper(tmp_path) as plain, pytest.raises(Unauthorized, match="JAAS"):
        await ZooKeeperStore.connect(plain.address, "/x", logins=(OURS,))


async def test_a_session_over_mutual_tls_logs_in_again_after_a_reconnect(
    server: ZooKeeperServer, tls: TlsSettings
) -> None:
    async with session(f"127.0.0.1:{server.tls_port}", "/tls", OURS, tls=tls) as store:
        large = bytes(900_000)
        await store.create("/large", large, ephemeral=True)
        await asyncio.gather(*(store.create(f"/{number}", b"x") for number in range(200)))
        states: asyncio.Queue[SessionState] = asyncio.Queue()
        store.on_session(states.put_nowait)

        store._drop_link()

        assert await states.get() is SessionState.SUSPENDED
        assert await states.get() is SessionState.CONNECTED
        assert (await store.get("/large")).value == large


async def test_a_certificate_for_another_host_or_of_another_authority_is_refused(
    server: ZooKeeperServer, tls: TlsSettings, tmp_path: Path
) -> None:
    for host, settings, advice in (
        ("localhost", tls, "not for the host localhost"),
        ("127.0.0.1", replace(tls, trust_certs=Authority(tmp_path).path), "--tls-trust-certs"),
    ):
        with pytest.raises(ConnectionFailed, match=advice):
            async with session(f"{host}:{server.tls_port}", "/tls", OURS, tls=settings):
                pass


def subject_of(files: TlsSettings) -> Subject:
    certificate = x509.load_pem_x509_certificate(Path(files.certificate).read_bytes())
    return Subject(certificate.subject.rfc4514_string().replace("#", "\\#"))


async def test_a_login_by_certificate_needs_no_sasl(
    authority: Authority, tls: TlsSettings, tmp_path: Path
) -> None:
    bookie, stranger = authority.issue("bookie"), authority.issue("stranger")
    subjects = subject_of(tls), subject_of(bookie)
    with running_zookeeper(tmp_path, tls=tls) as server:
        address = f"127.0.0.1:{server.tls_port}"
        async with (
            session(address, "/new", *subjects, tls=tls) as first,
            session(address, "/new", tls=bookie) as without_the_file,
            session(address, "", tls=stranger) as outsider,
        ):
            await first.create("/a", b"secret")
            await without_the_file.create("/b/c", (await without_the_file.get("/a")).value)
            for path in ("/new", "/new/a", "/new/b", "/new/b/c"):
                with pytest.raises(Unauthorized):
                    await outsider.get(path)

            with pytest.raises(Unauthorized, match=re.escape(f"`certificate {subjects[0].name}`")):
                await restrict_all(first, [Subject("CN=mistyped")], SystemClock())
            assert await first.children("/") == ["a", "b"]
            with pytest.raises(Unauthorized, match="would lock this process out"):
                async with session(address, "/other", *subjects, tls=stranger):
                    pass
            assert await outsider.children("/") == ["new", "zookeeper"]


async def test_a_cluster_moves_from_a_password_to_certificates(
    server: ZooKeeperServer, tls: TlsSettings
) -> None:
    address, subject = f"127.0.0.1:{server.tls_port}", subject_of(tls)
    async with session(server.address, "/moved", OURS, subject) as old:
        await old.create("/a", b"x")
        async with session(address, "/moved", subject, OURS, tls=tls) as new:
            assert await restrict_all(new, [subject], SkippingSleep()) == 2
            assert (await new.get("/a")).value == b"x"
        with pytest.raises(Unauthorized):
            await old.get("/a")


class SkippingSleep(SystemClock):
    async def sleep(self, seconds: float) -> None:
        pass


async def test_a_certificate_is_a_login_only_for_zookeeper_with_tls(tmp_path: Path) -> None:
    (tmp_path / "login").write_text("certificate CN=a b,O=c\ncertificate :x=y\n")
    logins = read_logins(str(tmp_path / "login"))
    assert logins == (Subject("CN=a b,O=c"), Login("certificate", "x=y"))
    with pytest.raises(InvalidArgument, match="only ZooKeeper"):
        passwords_only(logins)
    with pytest.raises(InvalidArgument, match=r"zk\+tls://"):
        await ZooKeeperStore.connect("127.0.0.1:1", logins=logins)


async def test_a_chroot_opens_below_a_closed_node(server: ZooKeeperServer) -> None:
    """Releases after 3.8.0 check the ACL for `exists` too."""
    async with session(server.address, "/shared/ours", OURS) as store:
        await store.create("/a", b"x")
    async with session(server.address, "/shared", OTHER) as owner:
        await owner.restrict("/", [OTHER.user])

    async with session(server.address, "/shared/ours", OURS) as store:
        await store.create("/b/c", (await store.get("/a")).value)


async def test_a_zookeeper_that_requires_a_login_is_not_taken_for_absent(tmp_path: Path) -> None:
    required = ["-Dzookeeper.sessionRequireClientSASLAuth=true"]
    server = ZooKeeperServer(tmp_path, (OURS,), java_options=required)
    server.start()
    try:
        with pytest.raises(Unauthorized, match="--metadata-credentials"):
            await ZooKeeperStore.connect(server.address, "/magnetar")
    finally:
        server.kill()
