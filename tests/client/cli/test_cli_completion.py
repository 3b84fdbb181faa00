"""Tab completion in real shells, against a standalone server with access control."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from magnetar import AuthenticationToken
from magnetar.sync import Client
from server.local.ports import free_port
from tests.broker.protocols.http.rest.world import SECRET, token_of
from tests.programs import skip_for
from tests.server.standalone import Standalone

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SHELLS = {
    "bash": (["bash", "--norc", "-i"], "true"),
    "zsh": (["zsh", "-f", "-i"], "bindkey -e; autoload compinit; compinit -u -D"),
}
COMPLETED = {
    "admin tenants get sh": "op",
    "admin namespaces get sh": "op/orders",
    "admin policies get --namespace shop/": "orders",
    "produce gr": "eetings",
    "read sh": "op/orders/paid",
    "read persistent://shop/orders/p": "aid",
    "admin subscriptions stats persistent://shop/orders/paid b": "illing",
    "consume shop/orders/paid -s b": "illing",
    "--context ad": "min",
    "--token-file app read --url {url} shop/orders/p": "aid",
    "--token-file app admin tenants get sh": "",
    "read --url {url} gr": "",  # without the context's token
    "read --url {nobody} gr": "",
    "read odd": "",
}


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Standalone]:
    (tmp_path / "key").write_bytes(SECRET)
    for role in ("root", "app"):
        (tmp_path / role).write_text(token_of(role))
    one = Standalone(tmp_path / "data")
    one.start(
        "--access-control", "enforce", "--token-key", str(tmp_path / "key"), "--superuser", "root"
    )
    try:
        with Client(one.url, authentication=AuthenticationToken(token_of("root"))) as client:
            client.admin.tenants.create("shop")
            client.admin.namespaces.create("shop/orders")
            client.admin.permissions.grant("app", ["consume"], namespace="shop/orders")
            for topic in ("shop/orders/paid", "greetings", "odd$name"):
                client.subscribe(topic, "billing").close()
        yield one
    finally:
        one.kill()


def enter(terminal: int, keys: str) -> str:
    """Type a line, and return what the terminal shows up to the next prompt."""
    os.write(terminal, f"{keys}; echo DONE$?\n".encode())
    shown = b""
    while b"ready>" not in shown.partition(b"DONE0")[2]:
        shown += os.read(terminal, 4096)
    return shown.decode()


@pytest.mark.parametrize("name", SHELLS)
def test_tab_completes_names(name: str, server: Standalone, tmp_path: Path) -> None:
    if not shutil.which(name):
        skip_for(name)
    command, preparation = SHELLS[name]
    terminal, device = os.openpty()
    shell = subprocess.Popen(
        command,
        stdin=device,
        stdout=device,
        stderr=device,
        cwd=tmp_path,
        start_new_session=True,
        env={
            "HOME": str(tmp_path),
            "TERM": "xterm",
            "PS1": "ready>",
            "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin",
        },
    )
    os.close(device)
    try:
        enter(terminal, f'{preparation}; eval "$(_MAGNETAR_COMPLETE=source_{name} magnetar)"')
        enter(terminal, f"magnetar context add admin --url {server.url} --token-file root")
        enter(terminal, "magnetar context use admin")
        assert "shop/orders" in enter(terminal, "magnetar admin namespaces list shop")

        for typed, added in COMPLETED.items():
            line = typed.format(url=server.url, nobody=f"magnetar://127.0.0.1:{free_port()}")
            # Ctrl-A and Ctrl-E: the completed line is written to a file instead of being run.
            shown = enter(terminal, f"magnetar {line}\t\x01echo \x05 > line")
            assert (tmp_path / "line").read_text() == f"magnetar {line}{added}\n", shown
            assert "magnetar:" not in shown.replace("magnetar://", "") and "Error" not in shown
    finally:
        shell.kill()
        shell.wait()
        os.close(terminal)
