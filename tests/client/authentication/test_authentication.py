"""Credentials that clients send, and where they come from."""

import asyncio
import base64
import json
import os
import ssl
from pathlib import Path

import pytest
from typer.testing import CliRunner

from magnetar import AuthenticationBasic, AuthenticationOauth2, AuthenticationToken
from magnetar.authentication import from_environment
from magnetar.cli.app import app
from magnetar.errors import ConnectionFailed, InvalidArgument, Unauthorized
from tests.certificates import Authority
from tests.identity_provider import CLIENT, IdentityProvider, SkippingClock

SECRET = "eyJh.eyJz.c2ln"


def test_a_token_is_a_text_a_function_or_a_file(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text(f"{SECRET}\n")
    for given in (SECRET, f"token:{SECRET}", lambda: SECRET, file, f"file://{file}"):
        made = AuthenticationToken(given)
        assert made.token() == SECRET
        assert SECRET not in repr(made)


def test_a_file_is_read_again_when_it_changes(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("first.token")
    made = AuthenticationToken(file)
    assert made.token() == "first.token"
    renewed = tmp_path / "new"
    renewed.write_text("other.token")
    renewed.replace(file)
    assert made.token() == "other.token"
    file.unlink()
    with pytest.raises(InvalidArgument, match="No such file"):
        made.token()


@pytest.mark.parametrize("text", ["", "two words", "päss", "a\nb"])
def test_what_is_no_token_is_refused_without_showing_it(text: str) -> None:
    with pytest.raises(InvalidArgument, match="empty or malformed") as refused:
        AuthenticationToken(text)
    assert not text or text not in str(refused.value)


def test_the_environment_names_a_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("MAGNETAR_TOKEN", raising=False)
    monkeypatch.delenv("MAGNETAR_TOKEN_FILE", raising=False)
    assert from_environment() is None
    monkeypatch.setenv("MAGNETAR_TOKEN", "a.b.c")
    found = from_environment()
    assert found is not None and found.token() == "a.b.c"
    (tmp_path / "token").write_text("d.e.f")
    monkeypatch.setenv("MAGNETAR_TOKEN_FILE", str(tmp_path / "token"))
    found = from_environment()
    assert found is not None and found.token() == "d.e.f"


ALADDIN = "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="
"""The example of RFC 7617."""


async def test_a_password_is_sent_as_in_http() -> None:
    as_json = json.dumps({"username": "Aladdin", "password": "open sesame"})
    assert await AuthenticationBasic("Aladdin", "open sesame").header() == ALADDIN
    assert await AuthenticationBasic(auth_params_string=as_json).header() == ALADDIN
    with pytest.raises(InvalidArgument, match="non-empty"):
        AuthenticationBasic("Aladdin")
    with pytest.raises(InvalidArgument, match="colon"):
        AuthenticationBasic("a:b", "c")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
async def test_an_option_overrides_the_identity_in_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str
) -> None:
    monkeypatch.setattr(os, "environ", {"MAGNETAR_TOKEN": SECRET})
    (tmp_path / "password").write_text("open sesame\r\n", encoding)
    options = ["--username", "Aladdin", "--password-file", str(tmp_path / "password")]
    assert CliRunner().invoke(app, [*options, "produce", "--help"]).exit_code == 0
    assert await from_environment().header() == ALADDIN


@pytest.mark.parametrize("method", ["client_secret_post", "client_secret_basic"])
async def test_oauth2_takes_the_parameters_of_pulsar(tmp_path: Path, method: str) -> None:
    file = tmp_path / "client.json"
    file.write_text(json.dumps(CLIENT))
    inline = "data:application/json;base64," + base64.b64encode(file.read_bytes()).decode()
    async with IdentityProvider(method) as provider:
        for key in (str(file), f"file:{file}", f"file://{file}", inline):
            made = AuthenticationOauth2(json.dumps({"issuerUrl": provider.url, "private_key": key}))
            assert await made.header() == f"Bearer {provider.issued[-1]}"
        with pytest.raises(Unauthorized, match="refused to issue a token: invalid_client"):
            await AuthenticationOauth2(provider.parameters(client_secret="wrong")).header()


async def test_oauth2_shares_a_token_and_renews_it_before_it_expires() -> None:
    clock = SkippingClock()
    async with IdentityProvider() as provider:
        made = AuthenticationOauth2(provider.parameters(), clock=clock)
        (first,) = set(await asyncio.gather(*(made.header() for _ in range(20))))
        assert len(provider.issued) == 1

        clock.skip(2_000)
        while (second := await made.header()) == first:
            await asyncio.sleep(0.01)

        provider.down = True
        clock.skip(2_000)
        assert await made.header() == second
        clock.skip(2_000)
        with pytest.raises(ConnectionFailed, match="status 503"):
            await made.header()


async def test_oauth2_does_not_use_a_token_that_expired_while_it_was_fetched() -> None:
    class PausingOnce(list):
        def append(self, token: str) -> None:
            clock.skip(0 if self else 10_000)
            super().append(token)

    clock = SkippingClock()
    async with IdentityProvider() as provider:
        provider.issued = PausingOnce()

        header = await AuthenticationOauth2(provider.parameters(), clock=clock).header()

        assert [f"Bearer {one}" for one in provider.issued[1:]] == [header]


@pytest.mark.parametrize(
    "parameters, says",
    [
        ("issuer_url=x", "must be a JSON object"),
        (json.dumps(CLIENT), "issuer_url is missing"),
        (json.dumps({**CLIENT, "issuer_url": "http://login.invalid"}), "must be an https:// URL"),
        (json.dumps({"private_key": json.dumps(CLIENT)}), "must be a file name"),
    ],
)
def test_bad_oauth2_parameters_are_refused_at_once(parameters: str, says: str) -> None:
    with pytest.raises(InvalidArgument, match=says) as refused:
        AuthenticationOauth2(parameters)
    assert CLIENT["client_secret"] not in str(refused.value)


async def test_oauth2_verifies_the_provider(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files, context = Authority(tmp_path).issue("login"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    async with IdentityProvider(tls=context) as provider:
        made = AuthenticationOauth2(provider.parameters())
        with pytest.raises(ConnectionFailed, match="CERTIFICATE_VERIFY_FAILED"):
            await made.header()
        monkeypatch.setenv("SSL_CERT_FILE", files.trust_certs)
        assert await made.header() == f"Bearer {provider.issued[0]}"


@pytest.mark.parametrize(
    "method, listed",
    [
        ("client_secret_basic", ["client_secret_basic", "client_secret_post"]),
        ("client_secret_post", []),
    ],
)
async def test_oauth2_finds_the_method_of_its_registration(method: str, listed: list[str]) -> None:
    clock = SkippingClock()
    async with IdentityProvider(method) as provider:
        provider.listed_methods = listed
        made = AuthenticationOauth2(provider.parameters(), clock=clock)
        for requests in (2, 3):
            assert await made.header() == f"Bearer {provider.issued[-1]}"
            assert provider.requests.count("/token") == requests
            clock.skip(4_000)


@pytest.mark.parametrize("retry_after", ["200", "99999", "Fri, 01 Jan 2100 00:00:00 GMT"])
async def test_oauth2_obeys_retry_after_for_a_limited_time(retry_after: str) -> None:
    clock = SkippingClock()
    async with IdentityProvider() as provider:
        provider.retry_after = retry_after
        made = AuthenticationOauth2(provider.parameters(), clock=clock)
        for _ in range(3):
            with pytest.raises(ConnectionFailed, match="status 429"):
                await made.header()
        assert len(provider.requests) == 1

        provider.retry_after = ""
        clock.skip(300)
        assert await made.header() == f"Bearer {provider.issued[0]}"
