"""The request that makes a bookie erase the entries of deleted ledgers from its files (R28).

    ERASE        no payload
    ERASE_REPLY  u8 stage | u32 rewritten files | u64 copied bytes | why it failed, in UTF-8

An erasure can take hours, so it has a connection of its own. The bookie sends a reply with the
stage WORKING every `HEARTBEAT_S`, and then one with the outcome.
"""

import asyncio
import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from ledger.handshake import ERASURE, ClientHandshake, HandshakeState
from ledger.wire import Kind
from magnetar.errors import ConnectionFailed, InvalidFrame, NotSupported, StorageError
from magnetar.runtime.network import Address, FrameLink, Network

HEARTBEAT_S: Final = 2.0
SILENCE_S: Final = 30.0
"""A bookie that sends nothing for this long counts as away."""
MAX_UNREAD_FRAMES: Final = 1_024
"""With more than this, the connection is closed."""

ERASE_FRAME: Final = struct.pack(">BQ", Kind.ERASE, 0)
_REPLY: Final = struct.Struct(">BQBIQ")


class Stage(IntEnum):
    """How far an erasure has come. Only ERASED proves anything."""

    WORKING = 1
    ERASED = 2
    FAILED = 3


@dataclass(frozen=True, slots=True)
class EraseReply:
    """The state of a bookie's erasure."""

    stage: Stage
    rewritten_files: int = 0
    copied_bytes: int = 0
    failure: str = ""


def encode_erase_reply(reply: EraseReply) -> bytes:
    fields = reply.stage, reply.rewritten_files, reply.copied_bytes
    return _REPLY.pack(Kind.ERASE_REPLY, 0, *fields) + reply.failure.encode(errors="replace")


def decode_erase_reply(frame: bytes) -> EraseReply:
    """Decode a reply. Raises InvalidFrame."""
    if len(frame) < _REPLY.size:
        raise InvalidFrame(
            f"invalid ERASE_REPLY frame: expected at least {_REPLY.size} bytes, got {len(frame)}"
        )
    kind, _, stage, files, copied_bytes = _REPLY.unpack_from(frame)
    if kind != Kind.ERASE_REPLY or stage not in Stage:
        raise InvalidFrame(f"invalid ERASE_REPLY frame: kind {kind}, stage {stage}")
    failure = frame[_REPLY.size :].decode(errors="replace")
    return EraseReply(Stage(stage), files, copied_bytes, failure)


async def request_erasure(
    network: Network, address: Address, handshake: ClientHandshake, connect_timeout_s: float
) -> EraseReply:
    """Return when the bookie has erased what was deleted before this call.

    Raises StorageError if it could not, NotSupported if it is too old, and another MagnetarError
    if the outcome is unknown.
    """
    frames: asyncio.Queue[bytes] = asyncio.Queue(MAX_UNREAD_FRAMES)

    def on_frame(frame: memoryview) -> None:
        try:
            frames.put_nowait(bytes(frame))
        except asyncio.QueueFull, asyncio.QueueShutDown:
            frames.shutdown()

    try:
        link = await network.connect(address, on_frame, frames.shutdown, connect_timeout_s)
        try:
            return await _converse(link, frames, handshake)
        finally:
            link.close()
    except (ConnectionFailed, OSError, asyncio.QueueShutDown) as error:
        is_silent = isinstance(error, TimeoutError)
        reason = str(error) or ("it does not respond" if is_silent else "the connection was lost")
        raise ConnectionFailed(
            f"no result from {address}: {reason}; check that it runs and can be reached"
        ) from error


async def _converse(
    link: FrameLink, frames: asyncio.Queue[bytes], handshake: ClientHandshake
) -> EraseReply:
    link.send(handshake.hello())
    while handshake.state is not HandshakeState.READY:
        step = handshake.receive(memoryview(await asyncio.wait_for(frames.get(), SILENCE_S)))
        if step.failed is not None:
            raise step.failed
        if step.reply is not None:
            link.send(step.reply)
    if not handshake.features & ERASURE:
        raise NotSupported("its release is 0.7.0 or older, which cannot erase; upgrade it")
    link.send(ERASE_FRAME)
    while True:
        reply = decode_erase_reply(await asyncio.wait_for(frames.get(), SILENCE_S))
        if reply.stage is Stage.FAILED:
            raise StorageError(reply.failure)
        if reply.stage is Stage.ERASED:
            return reply
