"""A bookie's server on a port, and a client that sends it frames."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from bookie.limits import BookieLimits
from bookie.server import BookieServer, ServerLimits
from ledger.add_frames import AddList, decode_add_records_reply, encode_add_records
from ledger.handshake import NONCE_BYTES, ClientHandshake, HandshakeState
from ledger.wire import AddRequest, Kind, Message, Status, decode_message, peek
from magnetar.errors import MagnetarError
from magnetar.ids import BookieId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address, Buffer, FrameLink
from metadata.cluster import ClusterKeys
from serverlib.runtime.tcp import TcpNetwork
from tests.bookie.harness import LIMITS, Harness, harness

KEY = b"k" * 32
KEYS = ClusterKeys(KEY)
BOOKIE = BookieId("bookie-1")


def encode_adds(request_id: int, *adds: AddRequest) -> list[Buffer]:
    return encode_add_records(request_id, [AddList(adds)])


@dataclass
class Client:
    """A link that has to be opened by `shake`."""

    handshake: ClientHandshake
    link: FrameLink | None = None
    frames: list[bytes] = field(default_factory=list)
    replies: dict[int, Message | list[Status]] = field(default_factory=dict)
    error: MagnetarError | None = None
    closed: bool = False
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def on_frame(self, frame: memoryview) -> None:
        self.frames.append(bytes(frame))
        if self.handshake.state not in (HandshakeState.READY, HandshakeState.CLOSED):
            step = self.handshake.receive(frame)
            self.error = step.failed
            if step.reply is not None:
                self.sender.send(step.reply)
        elif peek(frame)[0] == Kind.ADD_RECORDS_REPLY:
            self.replies[peek(frame)[1]] = decode_add_records_reply(frame)
        elif peek(frame)[0] != Kind.ERROR:
            request_id, message = decode_message(frame)
            self.replies[request_id] = message
        self.changed.set()

    def on_closed(self) -> None:
        self.closed = True
        self.changed.set()

    @property
    def sender(self) -> FrameLink:
        assert self.link is not None
        return self.link

    async def until(self, what: str) -> None:
        async with asyncio.timeout(5):
            while not (
                self.handshake.state is HandshakeState.READY
                if what == "ready"
                else self.closed
                if what == "closed"
                else len(self.replies) >= int(what)
            ):
                self.changed.clear()
                await self.changed.wait()


async def connect(server: BookieServer, key: bytes = KEY, *, shake: bool = True) -> Client:
    client = Client(ClientHandshake(key, BOOKIE, b"n" * NONCE_BYTES))
    client.link = await TcpNetwork().connect(server.address, client.on_frame, client.on_closed, 5)
    client.link.send(client.handshake.hello())
    if shake:
        await client.until("ready")
    return client


@asynccontextmanager
async def serving(
    limits: ServerLimits | None = None, storage_limits: BookieLimits = LIMITS
) -> AsyncIterator[tuple[Harness, BookieServer]]:
    async with harness(storage_limits) as it:
        server = BookieServer(
            it.storage, TcpNetwork(), KEYS, BOOKIE, SystemClock(), random.Random(3), limits
        )
        await server.start(Address("127.0.0.1", 0))
        try:
            yield it, server
        finally:
            await server.stop()
