"""The image's HAProxy configuration, run on loopback with stand-ins for two brokers."""

import asyncio
import runpy
import struct
from contextlib import AsyncExitStack, suppress
from functools import partial
from ipaddress import IPv4Address

import pytest

from server.local.ports import LOOPBACK, free_port
from tests.deploy.compose_file import DEPLOY
from tests.programs import find, needs
from tests.support.waiting import eventually

IMAGE = DEPLOY / "image"
ADDRESSES = {b"broker-1": "127.0.1.1", b"broker-2": "127.0.1.2"}
HEADER_BYTES = 12


class NameServer(asyncio.DatagramProtocol):
    """Resolves each broker's name, and `broker` to all of them."""

    def connection_made(self, transport) -> None:
        self._transport = transport

    def datagram_received(self, query: bytes, client) -> None:
        name_end = query.index(0, HEADER_BYTES)
        name = query[HEADER_BYTES + 1 : name_end]
        question = query[HEADER_BYTES : name_end + 5]
        answers = [
            struct.pack(">HHHIH", 0xC000 | HEADER_BYTES, 1, 1, 600, 4) + IPv4Address(address).packed
            for host, address in ADDRESSES.items()
            if host.startswith(name) and question.endswith(b"\0\1\0\1")
        ]
        header = query[:2] + struct.pack(">5H", 0x8180, 1, len(answers), 0, 0)
        self._transport.sendto(b"".join([header, question, *answers]), client)


async def respond(name: bytes, reader, writer) -> None:
    with suppress(ConnectionError):
        await reader.read(4096)
        writer.write(b"HTTP/1.0 200 OK\r\nx-request-id: 1\r\n\r\n" + name)
    writer.close()


async def broker_behind(port: int) -> bytes:
    with suppress(ConnectionError):
        reader, writer = await asyncio.open_connection(LOOPBACK, port)
        try:
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            return (await reader.read()).rpartition(b"\n")[2]
        finally:
            writer.close()
    return b""


@pytest.mark.extended
@needs("haproxy")
async def test_only_the_shared_port_leads_to_another_broker(tmp_path, monkeypatch) -> None:
    checked, target, health, shared, own = (free_port() for _ in range(5))
    loop = asyncio.get_running_loop()
    name_server, _ = await loop.create_datagram_endpoint(NameServer, (LOOPBACK, 0))
    _, dns = name_server.get_extra_info("sockname")
    monkeypatch.setenv("BROKERS", "")  # so that what forward-ports sets is removed again
    monkeypatch.setenv("LISTENER_PORT", "")
    configuration = runpy.run_path(str(IMAGE / "forward-ports"))["configuration"]
    text = (IMAGE / "haproxy.cfg").read_text()
    text += configuration([f"{shared}=broker:{target}", f"{own}=broker-N:{target}"], 100)
    for in_image, here in (
        ("parse-resolv-conf", f"nameserver test {LOOPBACK}:{dns}"),
        ("/etc/magnetar-proxy", str(IMAGE)),
        ("port 8000", f"port {checked}"),
        (":8404", f":{health}"),
        ("bind :", f"bind {LOOPBACK}:"),
    ):
        assert in_image in text
        text = text.replace(in_image, here)
    (file := tmp_path / "haproxy.cfg").write_text(text)
    async with AsyncExitStack() as stack:
        stack.callback(name_server.close)
        listeners = {}
        for name, address in ADDRESSES.items():
            for port in (checked, target):
                server = await asyncio.start_server(partial(respond, name), address, port)
                listeners[name, port] = await stack.enter_async_context(server)
        proxy = await asyncio.create_subprocess_exec(
            find("haproxy"), "-db", "-n", "200", "-f", file
        )
        stack.push_async_callback(proxy.wait)
        stack.callback(proxy.kill)

        async def reaches_both() -> bool:
            found = {await broker_behind(shared) for _ in ADDRESSES}
            return found == {*ADDRESSES} and await broker_behind(own) == b"broker-1"

        await eventually(reaches_both, pause_s=0.1)

        listeners[b"broker-1", target].close()  # its health check has not failed yet

        assert await broker_behind(own) == b""
        assert [await broker_behind(shared) for _ in ADDRESSES] == [b"broker-2"] * 2
