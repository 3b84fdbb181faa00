"""Blocking HTTP requests to an OpenID Connect or OAuth 2.0 provider. Run them in a thread.

By default, certificates are checked against the system's authorities, or those in SSL_CERT_FILE.
"""

import json
import math
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote, urlsplit

from magnetar import __version__
from magnetar.errors import ConnectionFailed, InvalidArgument, Unauthorized
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import is_loopback

if TYPE_CHECKING:
    from httpx2 import Proxy

MAX_RESPONSE_BYTES: Final = 1 << 20
MAX_RETRY_AFTER_S: Final = 300


class ClientRefused(Unauthorized):
    """The provider rejected the client's id and secret, or the method by which they were sent."""


class _Throttled(ConnectionFailed):
    retry_after = ""


class Throttle:
    """Blocks requests to a provider for the time in its `Retry-After` header, at most
    MAX_RETRY_AFTER_S.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until_s = -math.inf
        self._reason = ""

    @contextmanager
    def requests(self) -> Iterator[None]:
        """Wrap calls of `discover` and `fetch`, so that they obey the `Retry-After` header.

        Entering the block raises ConnectionFailed until the provider's `Retry-After` time has
        passed.
        """
        if (left_s := self._until_s - self._clock.monotonic_s()) > 0:
            raise ConnectionFailed(
                f"{self._reason}; the identity provider's Retry-After time ends in"
                f" {math.ceil(left_s)} s"
            )
        try:
            yield
        except _Throttled as error:
            wait_s = min(self._seconds(error.retry_after), MAX_RETRY_AFTER_S)
            self._until_s, self._reason = self._clock.monotonic_s() + wait_s, str(error)
            raise ConnectionFailed(self._reason) from None

    def _seconds(self, retry_after: str) -> float:
        with suppress(ValueError):
            return int(retry_after)
        with suppress(ValueError, OverflowError):
            return parsedate_to_datetime(retry_after).timestamp() - self._clock.wall_ms() / 1000
        return 0


def secure_url(url: object, what: str) -> str:
    """Return the URL if it uses HTTPS or a loopback host. Raises InvalidArgument otherwise."""
    with suppress(ValueError):
        parts = urlsplit(str(url).strip())
        if parts.hostname and (
            parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.hostname))
        ):
            return parts.geturl()
    raise InvalidArgument(
        f"{what} must be an https:// URL, not {url!r}; http:// is allowed only for loopback hosts"
    )


def discover(
    issuer: str, timeout_s: float, authorization: str = "", tls: ssl.SSLContext | None = None
) -> dict[str, Any]:
    """Fetch the issuer's discovery document. Raises ConnectionFailed and InvalidArgument."""
    url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
    document = fetch(url, timeout_s, None, authorization, tls)
    if str(document.get("issuer")).rstrip("/") != issuer.rstrip("/"):
        raise InvalidArgument(
            f"issuer mismatch: the discovery document {url} is for the issuer"
            f" {document.get('issuer')!r}, not {issuer!r}"
        )
    return document


def fetch(
    url: str,
    timeout_s: float,
    form: Mapping[str, str] | None = None,
    authorization: str = "",
    tls: ssl.SSLContext | None = None,
) -> dict[str, Any]:
    """Fetch a JSON object with GET, or with POST if `form` is given.

    Raises Unauthorized if the provider refuses the form, and ConnectionFailed for other failures.
    """
    import httpx2  # a slow import, which most programs never need

    headers = {
        "Accept": "application/json" if form else "application/json, application/jwk-set+json",
        "Accept-Encoding": "identity",
        "User-Agent": f"magnetar/{__version__}",
    }
    if authorization:
        headers["Authorization"] = authorization
    try:
        with httpx2.stream(
            "GET" if form is None else "POST",
            url,
            data=form,
            headers=headers,
            timeout=timeout_s,
            verify=tls or ssl.create_default_context(),
            follow_redirects=False,  # a redirect could leak a secret or drop TLS
            proxy=_proxy_for(url),
            trust_env=False,
        ) as response:
            status, body = response.status_code, next(response.iter_raw(MAX_RESPONSE_BYTES), b"")
    # A SOCKS proxy without its package is an ImportError.
    except (httpx2.HTTPError, httpx2.InvalidURL, ImportError, OSError, ValueError) as error:
        raise ConnectionFailed(f"cannot reach {url}: {error}") from error
    if status in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE):
        throttled = _Throttled(f"{url} responded with status {status}")
        throttled.retry_after = response.headers.get("Retry-After", "")
        raise throttled
    try:
        document = json.loads(body)
    except ValueError:
        document = {"error": "status 401"} if status == HTTPStatus.UNAUTHORIZED else None
    if not isinstance(document, dict):
        raise ConnectionFailed(
            f"{url} responded with status {status}, but the body is not a JSON object of at most"
            f" {MAX_RESPONSE_BYTES:,} bytes"
        )
    if form and status in (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        reason = document.get("error_description") or document.get("error")
        is_client = status == HTTPStatus.UNAUTHORIZED or document.get("error") == "invalid_client"
        refusal = ClientRefused if is_client else Unauthorized
        raise refusal(f"{url} refused to issue a token: {reason}")
    if status != HTTPStatus.OK:
        raise ConnectionFailed(f"{url} responded with status {status}")
    return document


def _proxy_for(url: str) -> Proxy | None:
    """Return the proxy that the environment names for this URL, by the rules of urllib.

    httpx2's own rules fail every request if any variable, such as a desktop's `all_proxy`, names a
    proxy that it cannot use.
    """
    from urllib.request import getproxies, proxy_bypass

    from httpx2 import Proxy

    parts = urlsplit(url)
    proxy = getproxies().get(parts.scheme)
    if not proxy or is_loopback(parts.hostname or "") or proxy_bypass(parts.netloc):
        return None
    # A URL parser would cut a password at "#", and show its beginning in an error.
    scheme, _, rest = proxy.partition("://") if "://" in proxy else ("http", "", proxy)
    login, _, address = rest.rpartition("@")
    user, _, password = login.partition(":")
    return Proxy(
        f"{scheme}://{address}", auth=(unquote(user), unquote(password)) if login else None
    )
