"""The handshake in which a client and a bookie authenticate each other and agree on a version.

    client                                   bookie
    AWAIT_CHALLENGE  -- HELLO(versions, features, nonce) -->  AWAIT_HELLO
                     <-- CHALLENGE(version, nonce, bookie id) --  AWAIT_PROOF
    AWAIT_WELCOME    -- PROOF(hmac) -->
    READY            <-- WELCOME(hmac) --                     READY
    CLOSED           <-- ERROR(status, text), link dropped    CLOSED

Each side proves that it has the cluster key. Both proofs cover both nonces, the bookie's id and all
negotiated values, which defeats replays, redirected connections and version downgrades. Neither
side sends or accepts a request before READY. This module does no I/O.
"""

import hmac
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from ledger.wire import PROTOCOL_VERSION_MAX, PROTOCOL_VERSION_MIN, Kind, Status, peek
from magnetar.errors import (
    ConnectionFailed,
    InvalidFrame,
    MagnetarError,
    NotSupported,
    Unauthorized,
)
from magnetar.ids import BookieId
from metadata.levels import MINIMUM_RELEASE, UPGRADE_REMEDY

NONCE_BYTES: Final = 32
_MAC_BYTES: Final = 32
_MAX_TEXT_BYTES: Final = 1024

_HELLO = struct.Struct(f">BQHHQ{NONCE_BYTES}s")
_CHALLENGE = struct.Struct(f">BQHQ{NONCE_BYTES}s")
_PROOF = struct.Struct(f">BQ{_MAC_BYTES}s")
_ERROR = struct.Struct(">BQB")

RECORD_ADDS: Final = 16
"""The feature bit for ADD_RECORDS frames. A side that lacks it is too old, and is refused."""
ERASURE: Final = 32
"""The feature bit for ERASE frames, which release 0.7.0 lacks."""
FEATURES: Final = RECORD_ADDS | ERASURE
"""The protocol features that this version supports, as a bit mask. The lower bits are reserved."""


class HandshakeState(Enum):
    """The state of one side of the handshake. The module docstring shows the transitions."""

    AWAIT_HELLO = "await hello"
    AWAIT_PROOF = "await proof"
    AWAIT_CHALLENGE = "await challenge"
    AWAIT_WELCOME = "await welcome"
    READY = "ready"
    CLOSED = "closed"


CLIENT_TRANSITIONS: Final[dict[tuple[HandshakeState, int], HandshakeState]] = {
    (HandshakeState.AWAIT_CHALLENGE, Kind.CHALLENGE): HandshakeState.AWAIT_WELCOME,
    (HandshakeState.AWAIT_WELCOME, Kind.WELCOME): HandshakeState.READY,
}
SERVER_TRANSITIONS: Final[dict[tuple[HandshakeState, int], HandshakeState]] = {
    (HandshakeState.AWAIT_HELLO, Kind.HELLO): HandshakeState.AWAIT_PROOF,
    (HandshakeState.AWAIT_PROOF, Kind.PROOF): HandshakeState.READY,
}


@dataclass(frozen=True, slots=True)
class HandshakeStep:
    """The result of processing one handshake frame.

    The caller sends `reply` if there is one, and then closes the connection if `failed` is set.
    """

    reply: bytes | None = None
    failed: MagnetarError | None = None


class ClientHandshake:
    """The client's side of the handshake.

    Send `hello()`, then pass each frame to `receive` until the state is READY.
    """

    def __init__(self, cluster_key: bytes, bookie_id: BookieId, nonce: bytes) -> None:
        _check_nonce(nonce)
        self._key = cluster_key
        self._bookie_id = bookie_id
        self._hello = _HELLO.pack(
            Kind.HELLO, 0, PROTOCOL_VERSION_MIN, PROTOCOL_VERSION_MAX, FEATURES, nonce
        )
        self._transcript = b""
        self.state = HandshakeState.AWAIT_CHALLENGE
        self.version = 0
        self.features = 0
        """The features that both sides support."""

    def hello(self) -> bytes:
        """Return the first frame to send."""
        return self._hello

    def receive(self, frame: memoryview) -> HandshakeStep:
        """Process the bookie's next frame. After a failure the state is CLOSED."""
        try:
            kind, _ = peek(frame)
            if kind == Kind.ERROR:
                raise _refusal(frame)
            following = CLIENT_TRANSITIONS.get((self.state, kind))
            if following is None:
                raise InvalidFrame(
                    f"unexpected frame of kind {kind} in handshake state '{self.state.value}'"
                )
            reply = None
            if kind == Kind.CHALLENGE:
                reply = self._challenged(frame)
            else:
                self._check_welcome(frame)
        except MagnetarError as error:
            self.state = HandshakeState.CLOSED
            return HandshakeStep(failed=error)
        self.state = following
        return HandshakeStep(reply)

    def _challenged(self, frame: memoryview) -> bytes:
        if len(frame) < _CHALLENGE.size:
            raise InvalidFrame(
                f"invalid CHALLENGE frame: expected at least {_CHALLENGE.size} bytes, got"
                f" {len(frame)}"
            )
        _, _, self.version, self.features, _ = _CHALLENGE.unpack_from(frame)
        bookie_id = bytes(frame[_CHALLENGE.size :])
        if not PROTOCOL_VERSION_MIN <= self.version <= PROTOCOL_VERSION_MAX:
            raise InvalidFrame(
                f"the bookie chose protocol version {self.version}, which this client does not"
                " support"
            )
        if bookie_id != self._bookie_id.encode():
            raise Unauthorized(
                f"expected bookie {self._bookie_id} at this address, but found {bookie_id!r}"
            )
        _require_record_adds(self.features, f"bookie {self._bookie_id}")
        self._transcript = self._hello + bytes(frame)
        return _PROOF.pack(Kind.PROOF, 0, _mac(self._key, b"client", self._transcript))

    def _check_welcome(self, frame: memoryview) -> None:
        if len(frame) != _PROOF.size:
            raise InvalidFrame(
                f"invalid WELCOME frame: expected {_PROOF.size} bytes, got {len(frame)}"
            )
        proof = _PROOF.unpack(frame)[2]
        if not hmac.compare_digest(proof, _mac(self._key, b"server", self._transcript)):
            raise Unauthorized(f"bookie {self._bookie_id} does not have the cluster key")


class ServerHandshake:
    """The bookie's side of the handshake. Pass each frame to `receive` until the state is READY."""

    def __init__(self, accepted_keys: Sequence[bytes], bookie_id: BookieId, nonce: bytes) -> None:
        _check_nonce(nonce)
        self._keys = accepted_keys
        self._bookie_id = bookie_id
        self._nonce = nonce
        self._transcript = b""
        self.state = HandshakeState.AWAIT_HELLO
        self.version = 0

    def receive(self, frame: memoryview) -> HandshakeStep:
        """Process the client's next frame. After a failure the reply is an ERROR frame."""
        try:
            kind, _ = peek(frame)
            following = SERVER_TRANSITIONS.get((self.state, kind))
            if following is None:
                raise InvalidFrame(
                    f"unexpected frame of kind {kind} in handshake state '{self.state.value}'"
                )
            reply = self._greeted(frame) if kind == Kind.HELLO else self._proven(frame)
        except MagnetarError as error:
            self.state = HandshakeState.CLOSED
            unauthorized = isinstance(error, Unauthorized)
            status = Status.UNAUTHORIZED if unauthorized else Status.BAD_REQUEST
            return HandshakeStep(encode_error(status, str(error)), error)
        self.state = following
        return HandshakeStep(reply)

    def _greeted(self, frame: memoryview) -> bytes:
        if len(frame) != _HELLO.size:
            raise InvalidFrame(
                f"invalid HELLO frame: expected {_HELLO.size} bytes, got {len(frame)}"
            )
        _, _, lowest, highest, features, _ = _HELLO.unpack(frame)
        self.version = min(highest, PROTOCOL_VERSION_MAX)
        if self.version < max(lowest, PROTOCOL_VERSION_MIN):
            raise InvalidFrame(
                f"no common protocol version: the client offered {lowest}-{highest}, and the"
                f" bookie supports {PROTOCOL_VERSION_MIN}-{PROTOCOL_VERSION_MAX}"
            )
        _require_record_adds(features, "the connecting server or tool")
        challenge = (
            _CHALLENGE.pack(Kind.CHALLENGE, 0, self.version, features & FEATURES, self._nonce)
            + self._bookie_id.encode()
        )
        self._transcript = bytes(frame) + challenge
        return challenge

    def _proven(self, frame: memoryview) -> bytes:
        if len(frame) != _PROOF.size:
            raise InvalidFrame(
                f"invalid PROOF frame: expected {_PROOF.size} bytes, got {len(frame)}"
            )
        proof = _PROOF.unpack(frame)[2]
        for key in self._keys:
            if hmac.compare_digest(proof, _mac(key, b"client", self._transcript)):
                return _PROOF.pack(Kind.WELCOME, 0, _mac(key, b"server", self._transcript))
        raise Unauthorized("the client does not have the cluster key")


def encode_error(status: Status, text: str) -> bytes:
    """Encode an ERROR frame, which says why the connection is about to be closed."""
    return _ERROR.pack(Kind.ERROR, 0, status) + text.encode()[:_MAX_TEXT_BYTES]


def _require_record_adds(features: int, side: str) -> None:
    if not features & RECORD_ADDS:
        raise NotSupported(f"{side} is older than release {MINIMUM_RELEASE}; {UPGRADE_REMEDY}")


def _refusal(frame: memoryview) -> MagnetarError:
    if len(frame) < _ERROR.size:
        return InvalidFrame(
            f"invalid ERROR frame: expected at least {_ERROR.size} bytes, got {len(frame)}"
        )
    status = _ERROR.unpack_from(frame)[2]
    text = bytes(frame[_ERROR.size :][:_MAX_TEXT_BYTES]).decode(errors="replace")
    return Unauthorized(text) if status == Status.UNAUTHORIZED else ConnectionFailed(text)


def _mac(key: bytes, role: bytes, transcript: bytes) -> bytes:
    return hmac.digest(key, b"magnetar bookie link, " + role + b"\0" + transcript, "sha256")


def _check_nonce(nonce: bytes) -> None:
    if len(nonce) != NONCE_BYTES:
        raise ValueError(f"invalid nonce: expected {NONCE_BYTES} bytes, got {len(nonce)}")
