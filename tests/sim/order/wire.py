"""The Consume stream of the SDK and of the broker, over a simulated link in place of gRPC."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from random import Random

from broker.api.requests import SYSTEM
from broker.protocols.rpc.consumer_stream import ConsumerStream
from magnetar.errors import MagnetarError
from magnetar.links.connection import Connections
from magnetar.links.connection_settings import ConnectionSettings
from magnetar.links.service_url import ServiceUrl
from magnetar.links.stream import LinkLost
from magnetar.links.stream_opener import Open, Opened
from magnetar.runtime.network import Address
from magnetar.wire import broker_pb2 as pb
from tests.sim.broker_process import BROKER_PORT
from tests.sim.client_process import OPEN_TIMEOUT_S
from tests.sim.compaction.world import CompactingBroker
from tests.sim.network import Side, SimNetwork
from tests.sim.processes import Process
from tests.sim.resize.broker import call

CONSUME_PORT = 6652
SETTINGS = ConnectionSettings(
    operation_timeout_s=5.0, attempt_timeout_s=2.0, keep_alive_s=0.3, max_backoff_s=0.2
)


class Frames:
    """One end of a link. It is the SDK's `Stream`, and the context of the broker's call."""

    relayed = False
    broker_waited_s = 0.0
    link: Side

    def __init__(self, address: str) -> None:
        self.address = address
        self.frames_read = 0
        self._inbox: asyncio.Queue[bytes | None] = asyncio.Queue()

    def on_frame(self, frame: tuple[bytes]) -> None:
        self._inbox.put_nowait(frame[0])

    def on_closed(self) -> None:
        self._inbox.put_nowait(None)

    async def write(self, frame: bytes) -> None:
        self.link.send_object((frame,))  # the fabric takes bare bytes for a bookie's frame

    async def read(self) -> bytes:
        if (frame := await self._inbox.get()) is None:
            raise LinkLost(f"{self.address}: the link was lost")
        self.frames_read += 1
        return frame

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while (frame := await self._inbox.get()) is not None:
            yield frame

    async def broker_responds(self, _within_s: float) -> bool:
        return False

    def close(self) -> None:
        self.link.close()


class StreamingBroker(CompactingBroker):
    async def main(self) -> None:
        await super().main()
        calls: set[asyncio.Task[None]] = set()

        def accept(link: Side):
            frames = Frames(link.peer)
            frames.link = link
            calls.add(task := asyncio.ensure_future(self._serve(frames)))
            task.add_done_callback(calls.discard)
            return frames.on_frame, frames.on_closed

        await self.network.listen(Address(self.name, CONSUME_PORT), accept)

    async def _serve(self, frames: Frames) -> None:
        with suppress(MagnetarError):
            opening = pb.ConsumeRequest.FromString(await frames.read()).open
            await ConsumerStream(self.broker, SYSTEM, frames).run(opening, aiter(frames))
        frames.close()


class SimConnections(Connections):
    def __init__(self, process: Process) -> None:
        super().__init__(
            ServiceUrl.parse("magnetar://b0"), SETTINGS, process.clock, process.chance()
        )
        self.streams = SimStreamOpener(process, self.random)


class SimStreamOpener:
    """Finds the owner and opens streams as the other simulated clients do."""

    def __init__(self, process: Process, random: Random) -> None:
        self._clock = process.clock
        self._random = random
        self._brokers = [broker.name for broker in process.world.brokers]
        self._network = SimNetwork(process.world.fabric, process.host)

    async def open_stream(self, topic, _method, first_frame, opened, _deadline_s, *, retry, **_):
        unreachable = ""
        while True:
            try:
                lookup = await call(
                    self._network,
                    Address(self._random.choice(self._brokers), BROKER_PORT),
                    lambda there, known=unreachable: there.broker.lookup(SYSTEM, topic, known),
                )
                unreachable = lookup.owner_address
                return await self._open(Address.parse(unreachable).host, first_frame, opened)
            except (*retry, TimeoutError):
                await self._clock.sleep(self._random.uniform(0.01, 0.08))

    async def _open(self, owner: str, first_frame: Open, opened: Opened) -> Frames:
        frames = Frames(owner)
        frames.link = await self._network.connect(
            Address(owner, CONSUME_PORT), frames.on_frame, frames.on_closed, 0.5
        )
        try:
            await frames.write(first_frame(False))
            async with asyncio.timeout(OPEN_TIMEOUT_S):
                opened(await frames.read())
        except BaseException:
            frames.close()
            raise
        return frames
