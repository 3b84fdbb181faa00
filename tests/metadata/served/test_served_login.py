"""Authentication at the served store."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.credentials import Login, read_logins
from metadata.embedded.store import EmbeddedStore
from metadata.served.client import MetadataServer, ServedStore
from metadata.served.login import LoginCheck
from metadata.store import SessionState
from serverlib.runtime.tcp import TcpNetwork
from tests.support.waiting import eventually

OLD, NEW = Login("old", "one secret"), Login("new", "another: secret")


@asynccontextmanager
async def serving(*logins: Login, enforce: bool = True) -> AsyncIterator[Address]:
    store = EmbeddedStore.open(None)
    server = MetadataServer(store, TcpNetwork(), logins=logins, enforce=enforce)
    try:
        yield await server.start(Address("127.0.0.1", 0))
    finally:
        await server.stop()
        await store.close()


async def use(address: Address, login: Login | None) -> None:
    store = await ServedStore.connect(TcpNetwork(), address, SystemClock(), 30, login)
    await store.children("/")
    await store.close()


async def test_only_the_listed_logins_get_a_session() -> None:
    async with serving(NEW, OLD) as address:
        await use(address, NEW)
        await use(address, OLD)
        for refused in (None, Login(NEW.user, "wrong"), Login(OLD.user, NEW.password)):
            with pytest.raises(Unauthorized, match="--metadata-credentials"):
                await use(address, refused)


async def test_a_refused_login_is_read_again(tmp_path: Path) -> None:
    (file := tmp_path / "logins").write_text(f"{OLD.user}:{OLD.password}")
    embedded, states = EmbeddedStore.open(None), []
    before, after = (MetadataServer(embedded, TcpNetwork(), logins=(one,)) for one in (OLD, NEW))
    address = await before.start(Address("127.0.0.1", 0))
    (login,) = read_logins(str(file))
    store = await ServedStore.connect(TcpNetwork(), address, SystemClock(), 30, login)
    store.on_session(states.append)
    try:
        file.write_text(f"{NEW.user}:{NEW.password}")
        await before.stop()
        await after.start(address)

        await eventually(lambda: states[1:] and states[-1] is SessionState.CONNECTED)
        await store.children("/")
    finally:
        await store.close()
        await after.stop()
        await embedded.close()


async def test_clients_without_a_login_can_be_logged_first(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with serving(NEW, enforce=False) as address:
        await use(address, NEW)
        assert "would be refused" not in caplog.text
        await use(address, None)
        assert "would be refused" in caplog.text


async def test_the_server_must_know_the_password_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LoginCheck, "respond", lambda _self, request: request.value)
    async with serving() as address:
        with pytest.raises(Unauthorized, match="does not know the password"):
            await use(address, NEW)


def test_the_file_of_logins(tmp_path: Path) -> None:
    file = tmp_path / "logins"
    file.write_text("# note\r\nnew: another: secret \r\n\r\nold:one secret", "utf-8-sig")
    assert read_logins(str(file)) == (NEW, OLD)

    for text in ("", "hunter2", "user:"):
        file.write_text(text)
        with pytest.raises(InvalidArgument, match="USER:PASSWORD") as refusal:
            read_logins(str(file))
        assert "hunter2" not in str(refusal.value)
