"""A client at the wrong port gets an explanation at once, and the server logs one line."""

import asyncio
import logging
import sys
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

import serverlib.http_server
from magnetar import Client
from magnetar.errors import NotSupported
from magnetar.runtime.network import Address
from serverlib.http_server import open_admin_port
from serverlib.runtime import tcp
from serverlib.runtime.log_throttle import MAX_KNOWN, LogThrottle
from serverlib.runtime.tcp import TcpNetwork
from tests.client.memory_broker import MemoryCluster
from tests.serverlib.runtime.peer import Peer


@pytest.fixture
async def admin_port(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Address]:
    monkeypatch.setattr(serverlib.http_server._one_line, "_throttle", LogThrottle())
    runner = web.AppRunner(web.Application(), access_log=None)
    yield await open_admin_port(runner, Address("127.0.0.1", 0))
    await runner.cleanup()


async def test_a_client_at_an_admin_port_gets_an_error_and_costs_a_log_line(
    admin_port: Address, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(3):
        async with Client(f"magnetar://{admin_port}") as client:
            with pytest.raises(NotSupported, match=r"--http-port.*a broker's --port.* 6650"):
                await client.create_producer("t")
    assert [record.getMessage() for record in caplog.records] == [
        "127.0.0.1 does not use HTTP/1 on this HTTP port; clients must connect to a broker's"
        " client port, by default 6650"
    ]
    assert "Traceback" not in caplog.text


@pytest.mark.extended
async def test_a_command_at_an_admin_port_does_not_ask_whether_anybody_is_there(
    admin_port: Address,
) -> None:
    command = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "magnetar",
        "produce",
        "t",
        "-m",
        "x",
        "--url",
        f"magnetar://{admin_port}",
        stderr=asyncio.subprocess.PIPE,
    )
    _, reported = await command.communicate()

    assert command.returncode == 1
    assert b"--http-port" in reported and b"is it running there" not in reported


async def test_a_client_at_a_bookies_port_gets_an_error_and_costs_a_log_line(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tcp, "_log_throttle", LogThrottle())
    listener = await TcpNetwork().listen(Address("127.0.0.1", 0), Peer().accept)
    for _ in range(3):
        async with Client(f"magnetar://{listener.address}") as client:
            with pytest.raises(NotSupported, match="a broker's --port"):
                await client.create_producer("t")
    await listener.close()
    assert len(caplog.records) == 1
    assert "clients must use a broker's --port" in caplog.text


async def test_a_wrong_port_beside_a_right_one_does_no_harm(admin_port: Address) -> None:
    cluster = MemoryCluster()
    broker = await cluster.start_broker()
    async with Client(f"magnetar://{admin_port},{broker.address}") as client:
        await (await client.create_producer("t")).send(b"x")
    await cluster.stop()


async def test_other_errors_of_an_admin_port_keep_their_traceback(
    caplog: pytest.LogCaptureFixture, admin_port: Address
) -> None:
    try:
        raise RuntimeError("on purpose")
    except RuntimeError:
        logging.getLogger("aiohttp.server").exception("Error handling request from %s", "a")
    assert "on purpose" in caplog.text


def test_the_log_throttle_remembers_a_bounded_number_of_hosts() -> None:
    throttle = LogThrottle()
    assert all(throttle.should_log(f"host-{number}") for number in range(MAX_KNOWN + 1))
    assert throttle.should_log("host-0") and not throttle.should_log(f"host-{MAX_KNOWN}")
