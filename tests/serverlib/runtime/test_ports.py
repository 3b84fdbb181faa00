"""Listening on IPv4 and IPv6 together, and the errors for ports that are unavailable."""

import asyncio
import socket
from collections.abc import Iterator

import aiohttp
import pytest
from aiohttp import web

from magnetar.runtime.network import Address
from serverlib.http_server import open_admin_port
from serverlib.runtime.ports import cannot_listen
from serverlib.runtime.tcp import TcpNetwork
from tests.serverlib.runtime.peer import Peer


@pytest.fixture
def taken() -> Iterator[Address]:
    with socket.create_server(("127.0.0.1", 0)) as held:
        yield Address("127.0.0.1", held.getsockname()[1])


async def test_all_interfaces_are_those_of_both_families() -> None:
    peer = Peer()
    listener = await TcpNetwork().listen(Address("::", 0), peer.accept)
    runner = web.AppRunner(web.Application())
    admin = await open_admin_port(runner, Address("::", 0))
    for host in ("127.0.0.1", "::1"):
        link = await TcpNetwork().connect(
            Address(host, listener.address.port), peer.on_frame, peer.on_closed, 5
        )
        link.close()
        async with (
            aiohttp.ClientSession() as http,
            http.get(f"http://{Address(host, admin.port)}") as got,
        ):
            assert got.status == 404
    await listener.close()
    await runner.cleanup()


async def test_a_taken_port_is_named_with_its_option_and_how_to_find_who_has_it(
    taken: Address,
) -> None:
    with pytest.raises(OSError, match=f"{taken}: the port is in use.* with --port .*ss -ltnp"):
        await TcpNetwork().listen(taken, Peer().accept)
    runner = web.AppRunner(web.Application())
    with pytest.raises(OSError, match=f"{taken}: the port is in use.* with --http-port .*ss -ltnp"):
        await open_admin_port(runner, taken)
    await runner.cleanup()
    await asyncio.sleep(0)


def test_why_grpc_could_not_listen_is_found_out(taken: Address) -> None:
    assert (
        "the port is in use, perhaps by another magnetar process; choose another with --port"
        in str(cannot_listen(taken, "--port"))
    )
    assert "no interface of this machine has that address; choose one with --host" in str(
        cannot_listen(Address("192.0.2.77", 0), "--port")
    )
