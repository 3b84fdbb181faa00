"""A server is open only by choice, and a web page cannot reach an open one."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import typer

from magnetar.errors import InvalidArgument
from server.cluster_commands import initialize_metadata
from server.commands.access_options import ACCESS_OPTIONS
from server.local.ports import LOOPBACK, free_port
from server.security import Security
from tests.server.conftest import Started

SERVERS = ("standalone", "broker", "bookie", "metadata")
SECRET = "a secret of thirty-two bytes or more"
LOGIN_OPTIONS = [
    one.name.replace("_", "-")
    for one in ACCESS_OPTIONS
    if one.name not in ("access_control", "allowed_host")
]
WEBSOCKET = {
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Key": f"{'A' * 22}==",
    "Sec-WebSocket-Version": "13",
}


@pytest.fixture
def prepare(started: Callable[..., Started], tmp_path: Path) -> Callable[..., Started]:
    """Like `started`, with the options that the server requires."""

    def command(server: str, *options: str) -> Started:
        data = [] if server == "broker" else [f"--data={tmp_path / server}"]
        store = [f"--metadata=served://{LOOPBACK}:1"] if server in ("broker", "bookie") else []
        return started(server, *data, *store, *options)

    return command


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "192.0.2.1", "mq.example"])
def test_beyond_loopback_a_server_needs_a_choice(prepare, tmp_path, monkeypatch, server, host):
    variable = f"MAGNETAR_{server.upper()}_ACCESS_CONTROL"
    monkeypatch.setattr("server.advertised.advertised_address", lambda *_: None)

    with pytest.raises(InvalidArgument, match=f"--access-control enforce.*{variable}"):
        prepare(server, f"--host={host}")
    assert not [*tmp_path.iterdir()]

    for mode in ("off", "log", "enforce"):
        prepare(server, f"--host={host}", f"--access-control={mode}")
    (tmp_path / "file").write_text(f'[{server}]\naccess_control = "off"\n')
    prepare(server, f"--host={host}", f"--config={tmp_path / 'file'}")
    monkeypatch.setenv(variable, "off")
    prepare(server, f"--host={host}")


@pytest.mark.parametrize("server", SERVERS)
def test_on_loopback_a_server_needs_no_choice(prepare, server):
    for options in ([], ["--host=localhost"], ["--host=[::1]"], ["--oidc-role-claim=sub"]):
        prepare(server, *options)


@pytest.mark.parametrize("server", SERVERS)
def test_an_option_for_logins_is_not_ignored(prepare, monkeypatch, server):
    for option in LOGIN_OPTIONS:
        with pytest.raises(InvalidArgument, match=f"--{option} has no effect") as refused:
            prepare(server, f"--{option}=x")
        assert "off" not in str(refused.value)

    monkeypatch.setenv(f"MAGNETAR_{server.upper()}_TOKEN_KEY", "key")
    with pytest.raises(InvalidArgument, match="--token-key has no effect"):
        prepare(server)


@pytest.mark.parametrize("name", ["http://mq.example", "mq.example:8080", "*.example", ""])
def test_an_allowed_host_that_cannot_match_is_refused(prepare, name):
    with pytest.raises(typer.BadParameter, match="invalid host name"):
        prepare("standalone", f"--allowed-host={name}")


async def status(port: int, path: str, host: str, **headers: str) -> int:
    """Send a request as a page of `host` would."""
    reader, writer = await asyncio.open_connection(LOOPBACK, port)
    try:
        headers = {"Host": f"{host}:{port}", "Origin": f"http://{host}:{port}", **headers}
        lines = [f"GET {path} HTTP/1.1", *(f"{key}: {value}" for key, value in headers.items())]
        writer.write("\r\n".join([*lines, "", ""]).encode())
        return int((await reader.readline()).split()[1])
    finally:
        writer.close()


@pytest.mark.parametrize("mode", ["off", "log", "enforce"])
async def test_every_port_needs_a_login_or_a_known_name(prepare, tmp_path, monkeypatch, mode):
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    (tmp_path / "login").write_text("magnetar:a long password\n")
    store, mqtt = free_port(), free_port()
    url, http = f"served://{LOOPBACK}:{store}", {one: free_port() for one in SERVERS[1:]}
    common = (
        *(f"--access-control={mode}", "--token-key=env:CLUSTER_KEY", "--superuser=root"),
        *("--allowed-host=Proxy.Example", f"--metadata-credentials={tmp_path / 'login'}"),
    )
    own = {
        "metadata": [f"--port={store}"],
        "bookie": ["--port=0", f"--metadata={url}"],
        "broker": [
            *("--port=0", f"--metadata={url}", f"--mqtt-port={mqtt}"),
            "--listener=outside=own.example:6650",
        ],
    }
    async with AsyncExitStack() as stack:
        for server, options in own.items():
            port = f"--http-port={http[server]}"
            await stack.enter_async_context(prepare(server, port, *common, *options)())
            if server == "metadata":
                login = {"tls_certificate": "", "tls_key": "", "tls_trust_certs": ""}
                security = Security.of({**login, "metadata_credentials": str(tmp_path / "login")})
                await initialize_metadata(url, security, [])

        for host in (LOOPBACK, "localhost", "proxy.example", "own.example", "page.example"):
            is_refused = mode != "enforce" and host == "page.example"
            for server, port in http.items():
                if server == "broker" or host != "own.example":
                    expected = 401 if mode == "enforce" else 403 if is_refused else 200
                    assert await status(port, "/metrics", host) == expected, (server, host)
            assert await status(mqtt, "/", host, **WEBSOCKET) == (403 if is_refused else 101)

        other_site = await status(mqtt, "/", LOOPBACK, **WEBSOCKET, Origin="http://page.example")
        assert other_site == (101 if mode == "enforce" else 403)


async def test_an_explicit_off_is_obeyed(prepare):
    port = free_port()
    unused = "--token-key=missing", "--superuser=root", "--authorization-provider=missing"
    options = "--port=0", f"--http-port={port}", "--access-control=off", *unused

    async with prepare("standalone", *options)():
        assert await status(port, "/admin/v2/tenants", LOOPBACK) == 200
