"""Password authentication between a client and the metadata server, before the HELLO request.

Each side proves that it knows the password, without sending it::

    client -- CHALLENGE(nonce) --> server, which replies with its own nonce
    client -- LOGIN(proof)     --> server, which replies with its own proof
"""

import hmac
from random import SystemRandom
from typing import Final

from magnetar.errors import InvalidFrame, Unauthorized
from metadata.credentials import Login, Logins
from metadata.served.link import ServedLink
from metadata.served.wire import Request, RequestKind

NONCE_BYTES: Final = 32
_SAME_FILE: Final = "use the same --metadata-credentials for the server and this process"


async def log_in(link: ServedLink, login: Login) -> None:
    """Log in as a client. Raises Unauthorized if either side's proof is wrong."""

    async def call(kind: RequestKind, value: bytes) -> bytes:
        return (await link.exchange(Request(kind, link.next_request_id(), value=value))).body

    nonces = SystemRandom().randbytes(NONCE_BYTES)
    nonces += await call(RequestKind.CHALLENGE, nonces)
    server_proof = await call(RequestKind.LOGIN, _proof(login, "client", nonces))
    if not hmac.compare_digest(server_proof, _proof(login, "server", nonces)):
        raise Unauthorized(
            f"login failed: the metadata server does not know the password; {_SAME_FILE}"
        )


class LoginCheck:
    """The server's side of the login on one connection. If `logins` is empty, every client is
    accepted.
    """

    def __init__(self, logins: Logins) -> None:
        self._logins = logins
        self._nonces = b""
        self.passed = not logins

    def respond(self, request: Request) -> bytes:
        """Handle a CHALLENGE or LOGIN request, and return the body of the reply.

        Raises InvalidFrame for a malformed request, and Unauthorized for a wrong proof.
        """
        if request.kind is RequestKind.CHALLENGE and len(request.value) == NONCE_BYTES:
            self._nonces = request.value + SystemRandom().randbytes(NONCE_BYTES)
            return self._nonces[NONCE_BYTES:]
        if request.kind is not RequestKind.LOGIN or not self._nonces:
            raise InvalidFrame(f"invalid login: it must begin with a nonce of {NONCE_BYTES} bytes")
        for login in self._logins:
            if hmac.compare_digest(request.value, _proof(login, "client", self._nonces)):
                self.passed = True
                return _proof(login, "server", self._nonces)
        raise Unauthorized(f"the metadata server refused the user or password; {_SAME_FILE}")


def _proof(login: Login, side: str, nonces: bytes) -> bytes:
    signed = f"magnetar metadata login, {side}, {login.user}\0".encode() + nonces
    return hmac.digest(login.password.encode(), signed, "sha256")
