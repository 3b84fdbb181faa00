"""The server's side of SCRAM (RFC 5802 and RFC 7677), without channel binding and without I/O.

client: n,,n=NAME,r=CLIENT_NONCE
server: r=NONCE,s=SALT,i=ITERATIONS
client: c=biws,r=NONCE,p=PROOF
server: v=SIGNATURE
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from typing import Final

from magnetar.errors import InvalidArgument

MAX_MESSAGE_BYTES: Final = 4_096

_NAME: Final = r"(?:[^\0=,]|=2C|=3D)+"
_EXTENSIONS: Final = r"(?:,[A-Za-z]+=[^\0,]*)*"
_FIRST: Final = re.compile(
    rf"(?P<header>[ny],(?:a=(?P<acts_as>{_NAME}))?,)"
    rf"(?P<bare>n=(?P<name>{_NAME}),r=(?P<nonce>[!-+\--~]+)(?P<extensions>{_EXTENSIONS}))"
)
_FINAL: Final = re.compile(
    rf"(?P<signed>c=(?P<binding>[^,]+),r=(?P<nonce>[^,]+){_EXTENSIONS}),p=(?P<proof>[^,]+)"
)


class ScramExchange:
    """One login, from the client's first message on. Invalid messages raise InvalidArgument."""

    def __init__(self, hash_name: str, first: bytes) -> None:
        found = _parse(_FIRST, first, "n,,n=NAME,r=NONCE")
        if found["acts_as"] not in (None, found["name"]):
            raise InvalidArgument("a SCRAM login cannot act as another user; send only one name")
        if "tokenauth=true" in found["extensions"].lower().split(","):
            raise InvalidArgument("delegation tokens are not supported; log in with a password")
        self.hash_name = hash_name
        self.username = found["name"].replace("=2C", ",").replace("=3D", "=")
        self._header, self._client_nonce = found["header"], found["nonce"]
        self._signed = found["bare"]
        self._nonces: tuple[str, ...] = ()
        self._proof = b""

    def challenge(self, salt: bytes, iterations: int, server_nonce: str) -> bytes:
        """Return the server's first message. The nonce must be unpredictable and have no comma."""
        nonce = self._client_nonce + server_nonce
        # librdkafka before 2.6.1 puts its own nonce in front once more.
        self._nonces = nonce, self._client_nonce + nonce
        message = f"r={nonce},s={b64encode(salt).decode()},i={iterations}"
        self._signed += f",{message}"
        return message.encode()

    def read_proof(self, final: bytes) -> None:
        """Check the client's final message against the challenge, and keep its proof."""
        found = _parse(_FINAL, final, "c=biws,r=NONCE,p=PROOF")
        if found["nonce"] not in self._nonces:
            raise InvalidArgument("invalid SCRAM nonce; send the one of the server's message")
        if found["binding"] != b64encode(self._header.encode()).decode():
            raise InvalidArgument("invalid SCRAM attribute c; send the first header in Base64")
        try:
            self._proof = b64decode(found["proof"], validate=True)
        except ValueError:
            raise InvalidArgument("invalid SCRAM proof; send it in Base64") from None
        self._signed += f",{found['signed']}"
        self._nonces = ()

    def proves(self, stored_key: bytes) -> bool:
        """Return whether the client knows the password of this key, in constant time."""
        signature = hmac.digest(stored_key, self._signed.encode(), self.hash_name)
        if len(self._proof) != len(signature):
            return False
        client_key = bytes(a ^ b for a, b in zip(self._proof, signature, strict=True))
        return hmac.compare_digest(hashlib.new(self.hash_name, client_key).digest(), stored_key)

    def signature(self, server_key: bytes) -> bytes:
        """Return the server's final message. Send it only to a client whose proof is right."""
        return b"v=" + b64encode(hmac.digest(server_key, self._signed.encode(), self.hash_name))


def _parse(pattern: re.Pattern[str], message: bytes, form: str) -> re.Match[str]:
    if len(message) > MAX_MESSAGE_BYTES:
        raise InvalidArgument(
            f"invalid SCRAM message of {len(message):,} bytes: the limit is {MAX_MESSAGE_BYTES:,}"
        )
    try:
        found = pattern.fullmatch(message.decode())
    except UnicodeDecodeError:
        found = None
    if found is None:
        raise InvalidArgument(f"invalid SCRAM message; send {form} in UTF-8")
    return found
