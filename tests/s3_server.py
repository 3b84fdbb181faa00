"""moto's S3 server on loopback, with faults that a test turns on."""

import itertools
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from serverlib.runtime.s3_keys import S3Keys
from serverlib.runtime.s3_store import Bucket, S3Store

KEYS = S3Keys("test-key-id", "test-secret")
_names = (f"bucket-{number}" for number in itertools.count())


class S3Server:
    def __init__(self) -> None:
        from moto.moto_server.werkzeug_app import create_backend_app

        self._moto = create_backend_app("s3")
        self.endpoint = ""
        self.requests: list[dict] = []
        """The WSGI environment of each request."""
        self.on_request = lambda request: None
        """Returns a status and a body to send instead of moto's, or None."""

    def __call__(self, request, start_response):
        self.requests.append(request)
        if (response := self.on_request(request)) is None:
            return self._moto(request, start_response)
        request["wsgi.input"].read(int(request.get("CONTENT_LENGTH") or 0))
        start_response(response[0], [])
        return [response[1].encode()]

    def new_bucket(self) -> str:
        self.on_request = lambda request: None
        self._send("PUT", name := next(_names))
        self.requests.clear()
        return name

    def store(self, bucket: str, prefix: str = "some/prefix") -> S3Store:
        return S3Store(Bucket(bucket, prefix, self.endpoint, keys=lambda: KEYS))

    def put_foreign(self, bucket: str, key: str) -> None:
        """Store an object whose key `S3Store` would refuse."""
        from moto.s3.models import s3_backends

        s3_backends["123456789012"]["aws"].put_object(bucket, key, b"x")

    def unfinished_uploads(self, bucket: str) -> int:
        return self._send("GET", f"{bucket}?uploads").count("<UploadId>")

    def _send(self, method: str, path: str) -> str:
        login = f"AWS4-HMAC-SHA256 Credential={KEYS.key_id}/20260101/us-east-1/s3/aws4_request"
        request = Request(f"{self.endpoint}/{path}", None, {"Authorization": login}, method=method)
        with build_opener(ProxyHandler({})).open(request, timeout=60) as response:
            return response.read().decode()


@contextmanager
def serving(app, tls=None) -> Iterator[str]:
    """Serve a WSGI application, and yield its URL."""
    from werkzeug.serving import make_server

    server = make_server("127.0.0.1", 0, app, threaded=True, ssl_context=tls)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
    thread.start()
    try:
        yield f"http{'s' * bool(tls)}://127.0.0.1:{server.port}"
    finally:
        server.shutdown()
        thread.join()


@pytest.fixture
def no_aws_variables(monkeypatch) -> None:
    """Keep the developer's own keys, role and endpoint out of a test."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1")


@pytest.fixture(scope="session")
def _moto() -> Iterator[S3Server]:
    server = S3Server()
    with serving(server) as server.endpoint:
        yield server


@pytest.fixture
def s3(_moto, no_aws_variables) -> S3Server:
    return _moto
