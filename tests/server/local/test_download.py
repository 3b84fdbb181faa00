"""Downloads from a mirror whose URL has a login."""

import hashlib
import threading
from base64 import b64encode
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from server.local.download import fetch

DIGEST = hashlib.sha256(b"").hexdigest()


class Mirror(HTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.logins: list[str | None] = []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.server.logins.append(self.headers["Authorization"])
        self.send_response({"/jar": 200, "/moved": 302}.get(self.path, 404))
        self.send_header("Location", "/jar")
        self.end_headers()


@pytest.fixture
def mirror(monkeypatch: pytest.MonkeyPatch) -> Iterator[Mirror]:
    monkeypatch.setenv("no_proxy", "*")
    with Mirror() as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


def test_the_login_is_sent_but_not_after_a_redirect(mirror: Mirror) -> None:
    fetch(f"http://me:a%2Fb@c@{mirror.address}/moved", DIGEST, timeout_s=30)

    assert mirror.logins == ["Basic " + b64encode(b"me:a/b@c").decode(), None]


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("http://me:hunter2@{}/missing", "404"),
        ("http://me:hunter2@{}/jar", "SHA-256"),
        ("http://hunter2@{}/missing", "404"),
        ("http://me:hunter2#?@{}/missing", "404"),
        ("http://me:hunter2/x@{}/jar", "%2F"),
        ("me:hunter2@{}/jar", "unknown url type"),
    ],
)
def test_no_error_shows_the_login(mirror: Mirror, url: str, problem: str) -> None:
    with pytest.raises(SystemExit, match=problem) as refused:
        fetch(url.format(mirror.address), "another digest", timeout_s=30)

    assert "hunter2" not in str(refused.value)
