"""Links and the proxies that an environment names."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from broker.cluster.ownership.ownership import ProbeResult
from broker.protocols.rpc.probe import GrpcProbe
from magnetar.client import Client
from magnetar.errors import InvalidArgument
from magnetar.runtime.network import Address
from tests.client.memory_broker import MemoryCluster

FOR_THE_WEB = ("http_proxy", "https_proxy", "grpc_proxy", "HTTP_PROXY", "HTTPS_PROXY")


class Proxy:
    """Takes CONNECT, as a company's proxy does, and remembers where to."""

    def __init__(self) -> None:
        self.address = ""
        self.asked: list[str] = []
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        target = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
        self.asked.append(target)
        host, port = target.split(":")
        from_broker, to_broker = await asyncio.open_connection(host, int(port))
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        try:
            await asyncio.gather(_copy(reader, to_broker), _copy(from_broker, writer))
        finally:
            writer.close()
            to_broker.close()

    async def stop(self) -> None:
        assert self._server is not None
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(65536):
        writer.write(data)
        await writer.drain()
    writer.close()


@pytest.fixture
async def proxy(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Proxy]:
    proxy = Proxy()
    await proxy.start()
    for name in FOR_THE_WEB:
        monkeypatch.setenv(name, f"http://{proxy.address}")
    for name in ("no_proxy", "no_grpc_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    yield proxy
    await proxy.stop()


async def test_no_link_goes_through_the_proxy_for_the_web(
    proxy: Proxy, cluster: MemoryCluster
) -> None:
    async with Client(cluster.url) as client, await client.create_producer("t") as producer:
        await producer.send(b"x")
    address = Address.parse(cluster.url.removeprefix("magnetar://"))

    assert await GrpcProbe().probe(address, 5) is ProbeResult.ALIVE
    assert proxy.asked == []


@pytest.mark.parametrize("scheme", ["http://", ""])
async def test_a_client_goes_through_the_configured_proxy(
    proxy: Proxy, cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, scheme: str
) -> None:
    monkeypatch.setenv("MAGNETAR_HTTP_PROXY", scheme + proxy.address)

    async with Client(cluster.url) as client, await client.create_producer("t") as producer:
        await producer.send(b"x")

    assert set(proxy.asked) == {cluster.url.removeprefix("magnetar://")}


async def test_a_proxy_of_another_kind_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """gRPC would go without one."""
    monkeypatch.setenv("MAGNETAR_HTTP_PROXY", "socks5://127.0.0.1:1080")

    async with Client("magnetar://127.0.0.1:1") as client:
        with pytest.raises(InvalidArgument, match="socks5"):
            await client.create_producer("t")
