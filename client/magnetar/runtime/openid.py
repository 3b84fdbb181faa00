"""HTTP requests to an OpenID Connect or OAuth 2.0 provider. They block, so make them in a thread.

Certificates are checked against the system's authorities, or those in SSL_CERT_FILE.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from typing import Any, Final
from urllib import request
from urllib.parse import urlencode, urlsplit

from magnetar import __version__
from magnetar.errors import ConnectionFailed, InvalidArgument, Unauthorized
from magnetar.runtime.network import is_loopback

MAX_RESPONSE_BYTES: Final = 1 << 20


def secure_url(url: object, what: str) -> str:
    """Return the URL if it is safe for secrets and keys. Raises InvalidArgument."""
    with suppress(ValueError):
        parts = urlsplit(str(url).strip())
        if parts.hostname and (
            parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.hostname))
        ):
            return parts.geturl()
    raise InvalidArgument(f"{what} must be an https:// URL (http:// on loopback only), not {url!r}")


def discover(issuer: str, timeout_s: float) -> dict[str, Any]:
    """The issuer's discovery document. Raises ConnectionFailed and InvalidArgument."""
    url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
    document = fetch(url, timeout_s)
    if str(document.get("issuer")).rstrip("/") != issuer.rstrip("/"):
        raise InvalidArgument(f"{url} is for the issuer {document.get('issuer')!r}, not {issuer!r}")
    return document


def fetch(
    url: str, timeout_s: float, form: Mapping[str, str] | None = None, authorization: str = ""
) -> dict[str, Any]:
    """GET a JSON object, or POST `form` for one. Raises Unauthorized if the form is refused, and
    ConnectionFailed."""
    headers = {"Accept": "application/json", "User-Agent": f"magnetar/{__version__}"}
    if authorization:
        headers["Authorization"] = authorization
    sent = request.Request(url, None if form is None else urlencode(form).encode(), headers)
    try:
        with _opener(url).open(sent, timeout=timeout_s) as response:
            status, body = response.status, response.read(MAX_RESPONSE_BYTES)
    except (OSError, HTTPException, ValueError) as error:
        raise ConnectionFailed(f"cannot reach {url}: {error}") from error
    try:
        document = json.loads(body)
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise ConnectionFailed(
            f"{url} answered with status {status} and no JSON object of at most"
            f" {MAX_RESPONSE_BYTES:,} bytes")
    if form and status in (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        reason = document.get("error_description") or document.get("error")
        raise Unauthorized(f"{url} refused to issue a token: {reason}")
    if status != HTTPStatus.OK:
        raise ConnectionFailed(f"{url} answered with status {status}")
    return document


def _opener(url: str) -> request.OpenerDirector:
    """Follows no redirects, which could take a secret to another host or off TLS."""
    opener = request.OpenerDirector()
    opener.add_handler(request.HTTPHandler())
    opener.add_handler(request.HTTPSHandler())
    if not is_loopback(urlsplit(url).hostname or ""):
        opener.add_handler(request.ProxyHandler())
    return opener
