"""An encrypted link, and what happens when the server is not trusted."""

import asyncio
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest

from magnetar.client import Client
from magnetar.errors import ConnectionFailed, InvalidArgument, NotSupported
from tests.client.memory_broker import MemoryBroker, MemoryCluster
from tests.programs import needs

pytestmark = needs("openssl")


@pytest.fixture
def certificate(tmp_path: Path) -> Path:
    subprocess.run(
        [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=broker",
            "-addext",
            "subjectAltName=IP:127.0.0.1",
            "-keyout",
            "key.pem",
            "-out",
            "cert.pem",
        ],
        cwd=tmp_path,
        check=True,
        capture_output=True,
    )
    return tmp_path / "cert.pem"


@pytest.fixture
async def cluster(certificate: Path) -> AsyncIterator[MemoryCluster]:
    """Its one broker takes encrypted links only."""
    credentials = grpc.ssl_server_credentials(
        [((certificate.parent / "key.pem").read_bytes(), certificate.read_bytes())]
    )
    cluster = MemoryCluster()
    broker = MemoryBroker(cluster)
    await broker.start(credentials)
    cluster.owner = broker.address
    yield cluster
    await broker.kill()


@pytest.fixture(autouse=True)
def no_choice_of_authorities(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever the machine that runs this has chosen."""
    for name in ("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "MAGNETAR_TLS_TRUST_CERTS"):
        monkeypatch.delenv(name, raising=False)


async def test_publish_over_tls(cluster: MemoryCluster, certificate: Path) -> None:
    async with Client(_url(cluster), tls_trust_certs_file_path=str(certificate)) as client:
        producer = await client.create_producer("t")
        await producer.send(b"secret")

    assert cluster.topic("t").payloads() == [b"secret"]


async def test_an_untrusted_certificate_gives_an_error_that_names_the_setting(
    cluster: MemoryCluster,
) -> None:
    async with Client(_url(cluster), operation_timeout_seconds=1.5) as stranger:
        with pytest.raises(ConnectionFailed, match="MAGNETAR_TLS_TRUST_CERTS"):
            await stranger.create_producer("t")


@pytest.mark.extended
async def test_a_broker_without_encryption_is_named_at_once() -> None:
    cluster = MemoryCluster()
    broker = await cluster.start_broker()
    url = f"magnetar+tls://{broker.address}"

    async with Client(url) as client:
        with pytest.raises(NotSupported, match="begin its URL with magnetar://"):
            await client.create_producer("t")
    command = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "magnetar",
        "produce",
        "t",
        "-m",
        "x",
        "--url",
        url,
        stderr=asyncio.subprocess.PIPE,
    )
    _, reported = await command.communicate()
    await cluster.stop()

    assert command.returncode == 1
    assert reported.count(b"\n") == 1, reported


async def test_the_store_of_the_system_is_trusted(
    cluster: MemoryCluster, certificate: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As OpenSSL finds it, which is where companies put their own authorities."""
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))

    async with Client(_url(cluster)) as client, await client.create_producer("t") as producer:
        await producer.send(b"x")


@pytest.mark.extended
async def test_the_command_line_names_an_authority(
    cluster: MemoryCluster, certificate: Path
) -> None:
    der = certificate.with_suffix(".der")
    der.write_bytes(ssl.PEM_cert_to_DER_cert(certificate.read_text()))
    for file in (certificate, der):
        command = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "magnetar",
            "--tls-trust-certs",
            str(file),
            "produce",
            "t",
            "-m",
            file.suffix,
            "--url",
            _url(cluster),
        )

        assert await asyncio.wait_for(command.wait(), 60) == 0

    assert cluster.topic("t").payloads() == [b".pem", b".der"]


async def test_a_file_without_certificates_is_refused(certificate: Path) -> None:
    for file, says in (
        (certificate.parent / "key.pem", "has no certificate"),
        (certificate.parent / "none.pem", "No such file"),
    ):
        async with Client("magnetar+tls://h", tls_trust_certs_file_path=str(file)) as client:
            with pytest.raises(InvalidArgument, match=says):
                await client.create_producer("t")


def _url(cluster: MemoryCluster) -> str:
    return f"magnetar+tls://{cluster.owner}"
