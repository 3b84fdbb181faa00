"""The console's cookies. A broker stores no open session, so any broker can serve any request.

The session cookie holds the user's `Authorization` header, encrypted with a key that is derived
from the cluster key. Each request is authenticated with that header again, so a revoked token or a
changed password ends the session. So does signing out, which `tenants.ended_sessions` records.
"""

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from typing import Final

from aiohttp import web
from cryptography.fernet import Fernet, InvalidToken

from magnetar.errors import InvalidArgument
from magnetar.runtime.clock import Clock
from metadata.cluster import ClusterKeys
from tenants.ended_sessions import SESSION_S, Session

NOTICE_S: Final = 60
COOKIE_CHARACTERS: Final = 3_800
"""Browsers drop a cookie above 4,096 bytes, so a long token is split over several."""
MAX_COOKIES: Final = 8
MAX_NOTICE_CHARACTERS: Final = 600


class SessionCookies:
    """Reads the cookies of one request, and writes those of its response."""

    def __init__(
        self, request: web.Request, keys: ClusterKeys, cluster_id: str, clock: Clock
    ) -> None:
        self._cookies = request.cookies
        self._keys = keys
        self._clock = clock
        self._prefix = f"magnetar-{cluster_id[:8]}-"  # cookies do not tell ports apart
        self._is_secure = request.secure or request.headers.get("X-Forwarded-Proto") == "https"
        self._changes: dict[str, str] = {}

    # --- signing in

    @property
    def authorization(self) -> str:
        """The header with which the user has signed in, or "" if there is no valid session."""
        return self._open("session", self._sealed_session(), SESSION_S)

    @property
    def role(self) -> str:
        """The role that has signed in. It serves only to sign out while its provider is down."""
        return self._open("role", self._get("role"), SESSION_S)

    @property
    def current(self) -> Session | None:
        """The session of `authorization`, if there is one."""
        if not self.authorization:
            return None
        # Several texts decode to one Fernet token, so the id is its signature and not the text.
        token = urlsafe_b64decode(_padded(self._sealed_session()))
        return Session(token[-16:].hex(), int.from_bytes(token[1:9]))

    def _sealed_session(self) -> str:
        return "".join(self._get(f"session-{number}") for number in range(MAX_COOKIES))

    def sign_in(self, authorization: str, role: str) -> None:
        """Start a session. Raises InvalidArgument if the credentials do not fit into cookies."""
        sealed = self._seal("session", authorization)
        if len(sealed) > MAX_COOKIES * COOKIE_CHARACTERS:
            raise InvalidArgument(
                "the token is too long for a browser's cookies; get a token with fewer claims"
            )
        self._set_session(sealed)
        self._changes["role"] = self._seal("role", role)

    def sign_out(self) -> None:
        self._set_session("")
        self._changes["role"] = ""

    def _set_session(self, sealed: str) -> None:
        for number in range(MAX_COOKIES):
            part = sealed[number * COOKIE_CHARACTERS : (number + 1) * COOKIE_CHARACTERS]
            if part or self._get(f"session-{number}"):
                self._changes[f"session-{number}"] = part

    # --- cross-site requests

    def form_token(self, new_nonce: bytes) -> str:
        """Return the token that this browser's forms must send back."""
        nonce = self._get("nonce") or self._changes.setdefault("nonce", new_nonce.hex())
        return self._form_token(self._keys.current, nonce)

    def accepts(self, form_token: str) -> bool:
        """Return whether a form came from a page that this browser got in this session."""
        nonce, given = self._get("nonce"), form_token.encode(errors="replace")
        return bool(nonce) and any(
            hmac.compare_digest(self._form_token(key, nonce).encode(), given)
            for key in self._keys.accepted
        )

    def _form_token(self, key: bytes, nonce: str) -> str:
        # Including the session defeats a nonce that a neighbouring site has planted.
        signed = f"{nonce} {self._get('session-0')}".encode(errors="replace")
        return hmac.digest(_derived(key, "form"), signed, "sha256").hex()

    # --- the result of an action

    def leave_notice(self, text: str) -> None:
        self._changes["notice"] = self._seal("notice", text[:MAX_NOTICE_CHARACTERS])

    def take_notice(self) -> str:
        if sealed := self._get("notice"):
            self._changes["notice"] = ""
        return self._open("notice", sealed, NOTICE_S)

    # --- cookies

    def write_to(self, response: web.StreamResponse) -> None:
        for name, value in self._changes.items():
            response.set_cookie(
                self._prefix + name,
                value,
                max_age=None if value else 0,
                path="",  # the console's folder, under whatever prefix a proxy gives it
                secure=self._is_secure,
                httponly=True,
                samesite="Lax",
            )

    def _get(self, name: str) -> str:
        return self._cookies.get(self._prefix + name, "")

    def _seal(self, purpose: str, text: str) -> str:
        content, now_s = text.encode(errors="replace"), self._clock.wall_ms() // 1000
        sealed = _cipher(self._keys.current, purpose).encrypt_at_time(content, now_s)
        return sealed.decode().rstrip("=")

    def _open(self, purpose: str, sealed: str, lifetime_s: int) -> str:
        now_s = self._clock.wall_ms() // 1000
        for key in self._keys.accepted if sealed and sealed.isascii() else ():
            with suppress(InvalidToken):
                cipher = _cipher(key, purpose)
                return cipher.decrypt_at_time(_padded(sealed), lifetime_s, now_s).decode()
        return ""


def _padded(sealed: str) -> str:
    return sealed + "=" * (-len(sealed) % 4)


def _derived(cluster_key: bytes, purpose: str) -> bytes:
    return hmac.digest(cluster_key, f"magnetar-console-{purpose}".encode(), "sha256")


def _cipher(cluster_key: bytes, purpose: str) -> Fernet:
    return Fernet(urlsafe_b64encode(_derived(cluster_key, purpose)))
