"""One end of a framed connection, for tests."""

import asyncio

from magnetar.runtime.network import FrameLink, OnClosed, OnFrame


class Peer:
    """Collects the frames that a link delivers."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.closed = 0
        self.link: FrameLink | None = None
        self.changed = asyncio.Event()

    def accept(self, link: FrameLink) -> tuple[OnFrame, OnClosed]:
        self.link = link
        self.changed.set()
        return self.on_frame, self.on_closed

    def on_frame(self, frame: memoryview) -> None:
        self.frames.append(bytes(frame))
        self.changed.set()

    def on_closed(self) -> None:
        self.closed += 1
        self.changed.set()

    async def until_frames(self, count: int) -> None:
        async with asyncio.timeout(5):
            while len(self.frames) < count:
                self.changed.clear()
                await self.changed.wait()

    async def until_closed(self) -> None:
        async with asyncio.timeout(5):
            while not self.closed:
                self.changed.clear()
                await self.changed.wait()
