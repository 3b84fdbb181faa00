"""Framed links over TLS, and the files that configure it."""

import asyncio
import codecs
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from magnetar.enums import TlsMode
from magnetar.errors import ConnectionFailed, InvalidArgument
from magnetar.runtime.network import Address
from serverlib.runtime import tls_server
from serverlib.runtime.tcp import TcpNetwork
from serverlib.runtime.tls import Tls, TlsSettings
from tests.certificates import Authority

FRAME = b"secret " * 100_000
PERMISSIVE, REQUIRED = TlsMode.PERMISSIVE, TlsMode.REQUIRED


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@asynccontextmanager
async def echo_server(tls: TlsSettings | None) -> AsyncIterator[Address]:
    listener = await TcpNetwork(tls=tls and Tls(tls)).listen(
        Address("127.0.0.1", 0), lambda link: (lambda frame: link.send(bytes(frame)), lambda: None)
    )
    try:
        yield listener.address
    finally:
        await listener.close()


async def exchange(address: Address, tls: TlsSettings | None) -> str:
    """How a frame travelled: `encrypted`, `plain` or `refused`."""
    events: asyncio.Queue[bytes | None] = asyncio.Queue()
    link = await TcpNetwork(tls=tls and Tls(tls)).connect(
        address, lambda frame: events.put_nowait(bytes(frame)), lambda: events.put_nowait(None), 30
    )
    link.send(FRAME)
    if await events.get() != FRAME:
        return "refused"
    encrypted = link._transport.get_extra_info("cipher")
    link.close()
    assert await events.get() is None
    return "encrypted" if encrypted else "plain"


@pytest.mark.parametrize(
    "client, server, outcome",
    [
        (REQUIRED, REQUIRED, "encrypted"),
        (PERMISSIVE, PERMISSIVE, "encrypted"),
        (None, PERMISSIVE, "plain"),
        (PERMISSIVE, None, "plain"),
        (None, REQUIRED, "refused"),
    ],
)
async def test_modes(
    authority: Authority, client: TlsMode | None, server: TlsMode | None, outcome: str
) -> None:
    async with echo_server(server and authority.issue("s", mutual=True, mode=server)) as address:
        assert await exchange(address, client and authority.issue("c", mode=client)) == outcome


async def test_required_tls_never_falls_back(authority: Authority) -> None:
    async with echo_server(None) as address:
        with pytest.raises(ConnectionFailed, match="check that TLS is on"):
            await exchange(address, authority.issue("c"))


async def test_a_wrong_certificate_is_no_reason_to_fall_back(authority: Authority) -> None:
    async with echo_server(authority.issue("s", ("other.test",), mode=PERMISSIVE)) as address:
        with pytest.raises(ConnectionFailed, match=r"not for the host 127\.0\.0\.1; add"):
            await exchange(address, authority.issue("c", mode=PERMISSIVE))


async def test_mutual_tls_refuses_other_authorities(authority: Authority, tmp_path: Path) -> None:
    server = replace(authority.issue("s"), client_ca=Authority(tmp_path / "other").path)
    async with echo_server(server) as address:
        assert await exchange(address, authority.issue("c")) == "refused"


async def test_silent_connections_do_not_lock_others_out(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_server, "MAX_HANDSHAKES", 1)
    monkeypatch.setattr(tls_server, "HANDSHAKE_TIMEOUT_S", 1_000)
    async with echo_server(authority.issue("s")) as address:
        reader, silent = await asyncio.open_connection(address.host, address.port)

        assert await exchange(address, authority.issue("c")) == "encrypted"
        assert await reader.read() == b""
        silent.close()


def test_a_half_renewed_certificate_is_not_used(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    files, renewed = authority.issue("s"), authority.issue("renewed")
    tls = Tls(files, "localhost")
    first = tls.current()

    Path(renewed.certificate).replace(files.certificate)
    assert tls.current() is first
    assert "keeping the previous TLS certificate" in caplog.text
    Path(renewed.key).replace(files.key)
    assert tls.current().key_and_chain != first.key_and_chain


def test_unusable_files_stop_the_start_with_advice(authority: Authority, tmp_path: Path) -> None:
    good, other = authority.issue("s"), Authority(tmp_path / "other")
    locked = tmp_path / "locked.key"
    key = serialization.load_pem_private_key(Path(good.key).read_bytes(), None)
    locked.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"password"),
        )
    )
    for files, advice in (
        (replace(good, certificate=str(tmp_path / "none")), "No such file"),
        (replace(good, certificate=good.key), "has no certificate"),
        (replace(good, key=good.certificate), "has no private key"),
        (replace(good, key=other.issue("s").key), "key must belong to"),
        (replace(good, key=str(locked)), "has a password"),
        (replace(good, trust_certs=other.path), "--tls-trust-certs"),
        (replace(good, client_ca=other.path), "--tls-client-ca"),
        (authority.issue("far", ("other.test",)), "not for the host localhost"),
        (authority.issue("old", not_after=datetime(2020, 1, 1, tzinfo=UTC)), "expired; renew"),
    ):
        with pytest.raises(InvalidArgument, match=advice):
            Tls(files, "localhost", calls_peers=True)


@pytest.mark.parametrize(
    "saved",
    [
        lambda pem: codecs.BOM_UTF8 + pem.replace(b"\n", b"\r\n"),
        lambda pem: "Bag Attributes: Zürich\n".encode() + pem.rstrip(),
    ],
)
async def test_files_as_people_save_them(
    authority: Authority, saved: Callable[[bytes], bytes]
) -> None:
    files = authority.issue("s", mutual=True)
    for path in map(Path, (files.certificate, files.key, files.trust_certs)):
        path.write_bytes(saved(path.read_bytes()))

    async with echo_server(files) as address:
        assert await exchange(address, files) == "encrypted"


async def test_an_intermediate_authority_will_do(authority: Authority, tmp_path: Path) -> None:
    files = Authority(tmp_path / "issuing", authority).issue("s", mutual=True)
    async with echo_server(files) as address:
        assert await exchange(address, files) == "encrypted"


@pytest.mark.parametrize(
    "name, key",
    [
        ("P-521", ec.generate_private_key(ec.SECP521R1())),
        ("Ed25519", ed25519.Ed25519PrivateKey.generate()),
    ],
)
def test_keys_that_grpc_cannot_use_are_refused_at_start_and_renewal(
    authority: Authority, caplog: pytest.LogCaptureFixture, name: str, key: object
) -> None:
    for good in (rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP384R1())):
        running = Tls(authority.issue_for_servers("s", good), uses_grpc=True)
    first = running.current()

    files = authority.issue_for_servers("s", key)

    assert running.current() is first and f"its {name} key" in caplog.text
    with pytest.raises(InvalidArgument, match=f"its {name} key"):
        Tls(files, uses_grpc=True)
    Tls(files)  # as a bookie


async def test_a_server_may_have_another_certificate_as_a_client(
    authority: Authority, tmp_path: Path
) -> None:
    inner = Authority(tmp_path / "inner")
    public = authority.issue_for_servers("s", ec.generate_private_key(ec.SECP256R1()))
    public, own = replace(public, client_ca=inner.path), inner.issue("c")
    with pytest.raises(InvalidArgument, match="--tls-client-certificate"):
        Tls(public, calls_peers=True)

    files = replace(public, client_certificate=own.certificate, client_key=own.key)
    tls = Tls(files, calls_peers=True)
    async with echo_server(files) as address:
        assert await exchange(address, files) == "encrypted"
    first = tls.current()
    inner.issue("c")
    assert tls.current().client_key_and_chain != first.client_key_and_chain
