"""Without a server, every way in ends with one short public error."""

import re
import socket
import traceback

import pytest

import magnetar
from magnetar import errors, sync
from magnetar.cli.app import _error_text
from magnetar.links.failure_texts import failure_text

TIMEOUT_S = 0.3
CALLS = {
    "producer": lambda client: client.create_producer("t"),
    "producer of a partition": lambda client: client.create_producer("t-partition-0"),
    "consumer": lambda client: client.subscribe("t", "s"),
    "pattern": lambda client: client.subscribe(re.compile("public/default/t.*"), "s"),
    "reader": lambda client: client.create_reader("t"),
    "table": lambda client: client.create_table_view("t"),
    "publish": lambda client: client.publish("exchange", "key", b""),
    "admin read": lambda client: client.admin.topics.get("t"),
    "admin change": lambda client: client.admin.topics.create("t"),
}


@pytest.fixture
def port():
    """A socket of this test that refuses connections, until it listens."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound


def address_of(port) -> str:
    return f"127.0.0.1:{port.getsockname()[1]}"


def check(error: BaseException, address: str) -> None:
    assert type(error) in (errors.ConnectionFailed, errors.OperationTimeout)
    assert address in str(error) and "check that a broker runs there" in str(error)
    printed = "".join(traceback.format_exception(error))
    assert printed.count("Traceback (most") == 1
    assert not [word for word in ("LinkLost", "ipv4:", "AioRpc") if word in printed]


@pytest.mark.parametrize("call", CALLS)
async def test_the_asynchronous_client(port, call):
    url = f"magnetar://{address_of(port)}"
    async with magnetar.Client(url, operation_timeout_seconds=TIMEOUT_S) as client:
        with pytest.raises(errors.MagnetarError) as raised:
            await CALLS[call](client)

    check(raised.value, address_of(port))


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("call", ["producer", "admin read"])
def test_the_blocking_client(port, call, is_silent):
    if is_silent:
        port.listen()
    with (
        sync.Client(
            f"magnetar://{address_of(port)}", operation_timeout_seconds=TIMEOUT_S
        ) as client,
        pytest.raises(errors.MagnetarError) as raised,
    ):
        CALLS[call](client)

    check(raised.value, address_of(port))


def test_a_command_gives_only_its_own_remedy():
    text = _error_text(
        errors.ConnectionFailed(
            "no broker answers at a:1; check that a broker runs there, and that the service URL is"
            " right"
        )
    )

    assert text.startswith("ConnectionFailed: no broker answers at a:1; is it running there")


@pytest.mark.parametrize(
    ("details", "text"),
    [
        (
            "failed to connect to all addresses; last error: UNKNOWN: ipv4:10.0.0.1:6650: Failed to"
            " connect to remote host: Connection refused",
            "no broker answers at a:6650: the connection was refused",
        ),
        (
            "failed to connect to all addresses; last error: UNKNOWN: ipv4:10.0.0.1:3128: Failed to"
            " connect to remote host: Connection refused",
            "no broker answers at a:6650 through the proxy 10.0.0.1:3128: the connection was"
            " refused",
        ),
        (
            "DNS resolution failed for a:6650: C-ares status is not ARES_SUCCESS",
            "no broker answers at a:6650: the host name cannot be resolved",
        ),
        (
            "failed to connect to all addresses; last error: UNAVAILABLE: ipv4:10.0.0.1:6650:"
            " Socket closed",
            "a:6650: Socket closed",
        ),
        ("the key server: Connection refused", "a:6650: the key server: Connection refused"),
    ],
)
def test_the_errors_of_grpc_are_put_into_plain_words(details, text):
    assert failure_text("a:6650", details) == text
