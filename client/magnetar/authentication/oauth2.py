"""Fetches access tokens with the OAuth 2.0 client credentials grant (RFC 6749, section 4.4)."""

import asyncio
import math
from base64 import b64decode
from typing import Any, Final, NamedTuple
from urllib.parse import quote_plus

from magnetar.authentication.basic import basic_header
from magnetar.authentication.parameters import fields_of, path_of
from magnetar.concurrency.real_threads import in_thread
from magnetar.concurrency.shielded import shield
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.runtime.clock import Clock, SystemClock
from magnetar.runtime.openid import ClientRefused, Throttle, discover, fetch, secure_url
from magnetar.runtime.small_files import text_of

TIMEOUT_S: Final = 10.0
RETRY_MS: Final = 5_000
"""The pause between attempts to renew a token that is still valid."""
DEFAULT_LIFETIME_S: Final = 60
"""The lifetime assumed for a token if the provider does not state one."""
RENEW_AT: Final = 0.5
DISCARD_AT: Final = 0.9
"""The fraction of a token's lifetime after which the token is no longer used."""
MIN_DISCARD_PAUSE_S: Final = 5.0
MAX_DISCARD_PAUSE_S: Final = 60.0
"""The pause after a refused token is discarded. It doubles while the new ones are refused too."""

_POST: Final = "client_secret_post"
_BASIC: Final = "client_secret_basic"
_INLINE: Final = "data:application/json;base64,"


class _Token(NamedTuple):
    header: str = ""
    renew_ms: float = 0
    discard_ms: float = 0


class AuthenticationOauth2:
    """Fetches tokens from an OAuth 2.0 identity provider, and renews them before they expire.

    If a broker refuses a token, the client fetches another one and tries once more.

    Args:
        auth_params_string: A JSON object with the keys `issuer_url`, `client_id` and
            `client_secret`, and optionally `audience` and `scope`. The key `private_key` may name a
            JSON file with some of these keys, as a path, a `file:` URL or a `data:` URL. That file
            is read again for each new token.
        clock: The source of time, for tests. None means the system clock.

    Raises:
        InvalidArgument: The parameters are invalid or incomplete, the file cannot be read, or
            `issuer_url` uses neither HTTPS nor a loopback host.
    """

    def __init__(self, auth_params_string: str, *, clock: Clock | None = None) -> None:
        self._given = fields_of(auth_params_string, "the OAuth2 parameters")
        self._issuer = secure_url(self._parameters()["issuer_url"], "issuer_url")
        self._clock = clock or SystemClock()
        self._token = _Token()
        self._throttle = Throttle(self._clock)
        self._discarded_s, self._discard_pause_s = -math.inf, 0.0
        self._last_method = ""
        self._renewal: asyncio.Future[None] | None = None

    async def header(self) -> str:
        """Return the `authorization` header for a new call.

        The call waits for the identity provider only if there is no valid token. A token that is
        still valid is renewed in the background.

        Returns:
            `Bearer`, followed by the access token.

        Raises:
            Unauthorized: The provider refuses to issue a token.
            ConnectionFailed: The provider is unreachable or sends an invalid response.
            InvalidArgument: The key file or the provider's discovery document is invalid.
        """
        now_ms, token = self._clock.wall_ms(), self._token
        if now_ms >= token.discard_ms:
            await shield(self._renew())
            if self._clock.wall_ms() >= self._token.discard_ms:  # the process was paused meanwhile
                await shield(self._renew())
        elif now_ms >= token.renew_ms:
            self._token = token._replace(renew_ms=now_ms + RETRY_MS)
            self._renew()
        return self._token.header

    def discard(self) -> None:
        """Stop using the current token. The client calls this after a broker has refused one.

        A token that has just replaced a refused one is kept. So calls that are refused together
        share one new token, and lasting refusals cause one request per minute.
        """
        now_s = self._clock.monotonic_s()
        if (since_s := now_s - self._discarded_s) < self._discard_pause_s:
            return
        self._discard_pause_s = (
            min(2 * self._discard_pause_s, MAX_DISCARD_PAUSE_S)
            if since_s < 2 * MAX_DISCARD_PAUSE_S
            else MIN_DISCARD_PAUSE_S
        )
        self._discarded_s = now_s
        self._token = self._token._replace(discard_ms=0)

    def _renew(self) -> asyncio.Future[None]:
        """Start fetching a token unless this event loop is already fetching one.

        Return the future of the fetch.
        """
        renewal = self._renewal
        if not renewal or renewal.done() or renewal.get_loop() is not asyncio.get_running_loop():
            renewal = self._renewal = in_thread(self._fetch, "magnetar oauth2")
        return renewal

    def _fetch(self) -> None:
        began_ms = self._clock.wall_ms()
        with self._throttle.requests():
            response = self._request(self._parameters(), discover(self._issuer, TIMEOUT_S))
        try:
            header = "Bearer " + response["access_token"]
            lifetime_ms = 1000 * float(response.get("expires_in") or DEFAULT_LIFETIME_S)
        except KeyError, TypeError, ValueError:
            raise Unauthorized(
                f"invalid token response from {self._issuer}: it has no valid access_token or"
                " expires_in"
            ) from None
        self._token = _Token(
            header, began_ms + RENEW_AT * lifetime_ms, began_ms + DISCARD_AT * lifetime_ms
        )

    def _request(self, parameters: dict[str, str], provider: dict[str, Any]) -> dict[str, Any]:
        url = secure_url(provider.get("token_endpoint"), f"the token_endpoint of {self._issuer}")
        form = {name: parameters[name] for name in ("audience", "scope") if parameters.get(name)}
        form["grant_type"] = "client_credentials"
        client = {name: parameters[name] for name in ("client_id", "client_secret")}
        # Each client is registered for one method, and discovery does not say which. Pulsar's
        # clients post the secret, so existing registrations allow that.
        listed = provider.get("token_endpoint_auth_methods_supported")
        methods = [one for one in (_POST, _BASIC) if one in (listed or ())] or [_BASIC, _POST]
        refusals = []
        for method in sorted(methods, key=lambda one: one != self._last_method):
            try:
                response = (
                    fetch(url, TIMEOUT_S, form | client)
                    if method == _POST
                    else fetch(
                        url, TIMEOUT_S, form, basic_header(*map(quote_plus, client.values()))
                    )
                )
            except ClientRefused as error:
                refusals.append(str(error))
            else:
                self._last_method = method
                return response
        raise Unauthorized("; ".join(dict.fromkeys(refusals)))

    def _parameters(self) -> dict[str, str]:
        location = self._given.get("private_key")
        found = (_key_file(location) if location else {}) | self._given
        for name in ("issuer_url", "client_id", "client_secret"):
            if not found.get(name):
                raise InvalidArgument(
                    f"the OAuth2 parameter {name} is missing; add it to the parameters or to the"
                    " private_key file"
                )
        return found


def _key_file(location: str) -> dict[str, str]:
    if not location.lstrip().startswith(("data:", "{")):
        return fields_of(text_of(path_of(location)), location)
    try:
        content = b64decode(location.removeprefix(_INLINE), validate=True)
    except ValueError:
        raise InvalidArgument(
            f"private_key must be a file name or a URL of the form {_INLINE}BASE64"
        ) from None
    return fields_of(content, "private_key")
