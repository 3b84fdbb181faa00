"""Requests to an identity provider: redirects, the size limit and proxies."""

import os
import threading
from base64 import b64encode
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from magnetar.errors import ConnectionFailed
from magnetar.runtime.openid import MAX_RESPONSE_BYTES, fetch


class Handler(BaseHTTPRequestHandler):
    """Responds to `/STATUS/SIZE` with a JSON object of that size. As a proxy, it refuses."""

    def do_GET(self) -> None:
        status, size_bytes = map(int, self.path.split("/")[1:])
        self.send_response(status)
        self.send_header("Location", "/200/2")
        self.end_headers()
        self.wfile.write(b"{" + b" " * (size_bytes - 2) + b"}")

    def do_CONNECT(self) -> None:
        self.send_error(403, f"no tunnel to {self.path} for {self.headers['Proxy-Authorization']}")

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def url(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_a_redirect_is_not_followed(url: str) -> None:
    with pytest.raises(ConnectionFailed, match="status 307"):
        fetch(f"{url}/307/2", 30)


def test_a_response_has_a_size_limit(url: str) -> None:
    assert fetch(f"{url}/200/{MAX_RESPONSE_BYTES}", 30) == {}
    with pytest.raises(ConnectionFailed, match="JSON object of at most"):
        fetch(f"{url}/200/{MAX_RESPONSE_BYTES + 1}", 30)


def test_a_proxy_is_used_except_for_loopback(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", url)
    monkeypatch.setenv("https_proxy", url)

    assert fetch(f"{url}/200/2", 30) == {}
    with pytest.raises(ConnectionFailed, match=r"no tunnel to login\.invalid:443"):
        fetch("https://login.invalid/keys", 30)


@pytest.mark.parametrize("name", ["all_proxy", "http_proxy"])
@pytest.mark.parametrize("scheme", ["socks", "socks5"])
def test_the_proxy_of_other_protocols_is_ignored(
    url: str, monkeypatch: pytest.MonkeyPatch, name: str, scheme: str
) -> None:
    monkeypatch.setenv("https_proxy", url)
    monkeypatch.setenv(name, url.replace("http", scheme))

    with pytest.raises(ConnectionFailed, match="no tunnel"):
        fetch("https://login.invalid/keys", 30)


@pytest.mark.parametrize("no_proxy", ["login.invalid", ".login.invalid", "fe80::/10, invalid", "*"])
def test_no_proxy_exempts_a_provider(
    url: str, monkeypatch: pytest.MonkeyPatch, no_proxy: str
) -> None:
    def refuse(host: str, *_: object, **__: object) -> None:
        raise OSError(f"no route to {host}")

    monkeypatch.setattr("socket.getaddrinfo", refuse)
    monkeypatch.setenv("https_proxy", url)
    monkeypatch.setenv("no_proxy", no_proxy)

    with pytest.raises(ConnectionFailed, match=r"no route to login\.invalid"):
        fetch("https://login.invalid/keys", 30)


@pytest.mark.parametrize("scheme", ["http://", ""])
@pytest.mark.parametrize("password", ["a#b@c", "a%23b%40c"])
def test_a_password_for_the_proxy_may_have_reserved_characters(
    url: str, monkeypatch: pytest.MonkeyPatch, scheme: str, password: str
) -> None:
    monkeypatch.setenv("https_proxy", url.replace("http://", f"{scheme}ann:{password}@"))

    with pytest.raises(ConnectionFailed, match=f"for Basic {b64encode(b'ann:a#b@c').decode()}"):
        fetch("https://login.invalid/keys", 30)
