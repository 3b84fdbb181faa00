"""A bookie whose responses a test decides, and a client of it."""

import asyncio
import random
from collections.abc import Callable

from ledger.add_frames import decode_add_records, encode_add_records_reply
from ledger.framed_client import BookieClientLimits, FramedBookieClient
from ledger.handshake import NONCE_BYTES, HandshakeState, ServerHandshake
from ledger.wire import (
    Kind,
    ReadLacRequest,
    ReadRequest,
    decode_message,
    encode_read_lac_reply,
    encode_read_reply,
    peek,
)
from magnetar.errors import ConnectionFailed
from magnetar.ids import BookieId, LedgerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address, Buffer
from metadata.cluster import ClusterKeys
from tests.ledger.memory_bookies import MemoryBookie

KEY, K1, LEDGER = b"k" * 32, BookieId("k1"), LedgerId(3)
HERE = Address("127.0.0.1", 7)


class ScriptedBookie:
    """Both ends of the network: accepts links, shakes hands, answers as told."""

    def __init__(self, key: bytes = KEY) -> None:
        self.key = key
        self.storage = MemoryBookie()
        self.refuse = self.mute = False
        self.links: list[Link] = []
        self.kinds: list[int] = []

    async def connect(
        self,
        address: Address,
        on_frame: Callable[[memoryview], None],
        on_closed: Callable[[], None],
        timeout_s: float,
    ) -> Link:
        if self.refuse:
            raise ConnectionFailed("refused")
        link = Link(self, on_frame, on_closed)
        self.links.append(link)
        return link

    async def listen(self, address: Address, accept: object) -> object:
        raise NotImplementedError

    def serve(self, frame: bytes, link: Link) -> None:
        kind, first_id = peek(memoryview(frame))
        if link.handshake.state is not HandshakeState.READY:
            step = link.handshake.receive(memoryview(frame))
            if step.reply is not None:
                link.deliver(step.reply)
            if step.failed is not None:
                link.lose()
            return
        if self.mute:
            return
        self.kinds.append(kind)
        if kind == Kind.ADD_RECORDS:
            statuses = map(self.storage.add, decode_add_records(memoryview(frame))[1].requests())
            link.deliver(encode_add_records_reply(first_id, bytes(statuses)))
        else:
            self._respond(*decode_message(memoryview(frame)), link)

    def _respond(self, request_id: int, message: object, link: Link) -> None:
        if isinstance(message, ReadRequest):
            reply = self.storage.read(message)
            link.deliver(b"".join(bytes(p) for p in encode_read_reply(request_id, reply)))
        else:
            assert isinstance(message, ReadLacRequest)
            link.deliver(encode_read_lac_reply(request_id, self.storage.read_lac(message)))


class Link:
    """The client's side of a link."""

    peer = "scripted"
    pending_bytes = 0

    def __init__(
        self,
        bookie: ScriptedBookie,
        on_frame: Callable[[memoryview], None],
        on_closed: Callable[[], None],
    ) -> None:
        self._bookie, self._on_frame, self._on_closed = bookie, on_frame, on_closed
        self.handshake = ServerHandshake([bookie.key], K1, b"s" * NONCE_BYTES)
        self.closed = self.forgotten = False

    def send(self, *parts: Buffer) -> None:
        frame = b"".join(bytes(part) for part in parts)
        if not (self.closed or self.forgotten):
            asyncio.get_running_loop().call_soon(self._bookie.serve, frame, self)

    def send_now(self, *parts: Buffer) -> None:
        self.send(*parts)

    async def drain(self) -> None: ...

    def deliver(self, frame: bytes) -> None:
        asyncio.get_running_loop().call_soon(self._arrive, frame)

    def _arrive(self, frame: bytes) -> None:
        if not self.closed:
            self._on_frame(memoryview(frame))

    def lose(self) -> None:
        asyncio.get_running_loop().call_soon(self._end)

    def _end(self) -> None:
        if not self.closed:
            self.closed = True
            self._on_closed()

    def close(self) -> None:
        self.closed = True


def client(bookie: ScriptedBookie, limits: BookieClientLimits | None = None) -> FramedBookieClient:
    return FramedBookieClient(
        bookie,
        lambda name: HERE if name == K1 else None,  # type: ignore[arg-type]
        ClusterKeys(KEY),
        SystemClock(),
        random.Random(1),
        limits,
    )
