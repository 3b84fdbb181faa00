"""A small OpenID Connect provider on loopback: discovery, a key set and a token endpoint."""

import json
import time
from base64 import b64decode
from ssl import SSLContext
from typing import Any, Self
from urllib.parse import unquote_plus

import jwt
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

from magnetar.runtime.clock import SystemClock

CLIENT = {"client_id": "app", "client_secret": "s3cret +:&"}
AUDIENCE = "magnetar"
LIFETIME_S = 3_600


class SkippingClock(SystemClock):
    """Real time that a test can move ahead."""

    _skipped_s = 0.0

    def skip(self, seconds: float) -> None:
        self._skipped_s += seconds

    def monotonic_s(self) -> float:
        return super().monotonic_s() + self._skipped_s

    def wall_ms(self) -> int:
        return super().wall_ms() + round(1000 * self._skipped_s)


class IdentityProvider:
    """A provider that signs tokens with the newest of its `keys`."""

    def __init__(self, method: str = "client_secret_post", tls: SSLContext | None = None) -> None:
        self._tls = tls
        self._method = method
        self._server = RawTestServer(self._handle, host="127.0.0.1")
        self.keys: dict[str, ec.EllipticCurvePrivateKey] = {}
        self.issued: list[str] = []
        self.key_requests = 0
        self.down = False
        self.listed_methods = [method]
        self.retry_after = ""
        self.reader_token = ""
        """If set, requests need this bearer token, as at the Kubernetes API server."""
        self.requests: list[str] = []
        self.add_key("first")

    async def __aenter__(self) -> Self:
        await self._server.start_server(ssl=self._tls)
        self.url = f"{self._server.scheme}://127.0.0.1:{self._server.port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._server.close()

    def add_key(self, name: str) -> None:
        self.keys[name] = ec.generate_private_key(ec.SECP256R1())

    def parameters(self, **changes: str) -> str:
        return json.dumps({"issuer_url": self.url, "audience": AUDIENCE, **CLIENT, **changes})

    def token(self, **changes: Any) -> str:
        name, key = list(self.keys.items())[-1]
        claims = {"sub": "app", "iss": self.url, "aud": AUDIENCE, "exp": time.time() + LIFETIME_S}
        return jwt.encode(claims | changes, key, "ES256", {"kid": name})

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        self.requests.append(request.path)
        if self.retry_after:
            return web.Response(status=429, headers={"Retry-After": self.retry_after})
        if self.reader_token:
            if request.headers.get("Authorization") != f"Bearer {self.reader_token}":
                return web.json_response({}, status=403)
            if request.path == "/keys" and "jwk-set+json" not in request.headers["Accept"]:
                return web.json_response({}, status=406)
        if self.down:
            return web.Response(status=503)
        match request.path:
            case "/.well-known/openid-configuration":
                return web.json_response(
                    {
                        "issuer": self.url,
                        "jwks_uri": f"{self.url}/keys",
                        "token_endpoint": f"{self.url}/token",
                        "token_endpoint_auth_methods_supported": self.listed_methods,
                    }
                )
            case "/keys":
                self.key_requests += 1
                return web.json_response(
                    {
                        "keys": [
                            {**ECAlgorithm.to_jwk(key.public_key(), as_dict=True), "kid": name}
                            for name, key in self.keys.items()
                        ]
                    }
                )
            case "/token":
                return await self._issue(request)
        return web.Response(status=404)

    async def _issue(self, request: web.BaseRequest) -> web.Response:
        form = await request.post()
        client = [form.get(name) for name in CLIENT]
        if self._method == "client_secret_basic":
            pair = b64decode(request.headers.get("Authorization", "")[len("Basic ") :]).decode()
            client = [unquote_plus(part) for part in pair.split(":")]
        if client != [*CLIENT.values()] or form["grant_type"] != "client_credentials":
            return web.json_response({"error": "invalid_client"}, status=401)
        self.issued.append(self.token(aud=form.get("audience")))
        return web.json_response({"access_token": self.issued[-1], "expires_in": LIFETIME_S})
