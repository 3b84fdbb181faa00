"""The metadata and the disk of one bookie, and requests to it."""

import asyncio
import random

from bookie.http import BookieHttp
from bookie.node import BookieNode
from bookie.settings import BookieSettings
from ledger.wire import AddRequest, ReadRequest, Status
from magnetar.ids import BookieId, EntryId, LedgerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.bookies import BookieRepository
from metadata.embedded.store import EmbeddedSession, EmbeddedStore
from serverlib.runtime.tcp import TcpNetwork
from tests.bookie.harness import LIMITS, ONCE_IS_ENOUGH
from tests.bookie.memory_disk import MemoryDisk
from tests.sim.memory_index import MemoryIndex

BOOKIE = BookieId("b1")
SETTINGS = BookieSettings(
    BOOKIE,
    admin_listen=Address("127.0.0.1", 0),
    rack="r1",
    limits=LIMITS,
    absent_for_s=ONCE_IS_ENOUGH,
)


class Place:
    """Metadata and a disk for one bookie."""

    def __init__(self) -> None:
        self.store = EmbeddedStore.open(None)
        self.session: EmbeddedSession = self.store.open_session()
        self.bookies = BookieRepository(self.store.open_session())
        self.disk = MemoryDisk()
        self.index = MemoryIndex()
        self.nodes: list[BookieNode] = []

    async def node(self, settings: BookieSettings = SETTINGS) -> BookieNode:
        node = BookieNode(
            settings,
            self.session,
            TcpNetwork(),
            self.disk,
            self.index,
            SystemClock(),
            random.Random(4),
            on_fatal=lambda _: None,
            admin=BookieHttp,
        )
        await node.start()
        self.nodes.append(node)
        return node


async def add(node: BookieNode, ledger: int, entry: int = 0) -> Status:
    future: asyncio.Future[Status] = asyncio.get_running_loop().create_future()
    request = AddRequest.make(LedgerId(ledger), EntryId(entry), EntryId(-1), b"body")
    node.storage.add(request, future.set_result)
    return await future


async def status_of(node: BookieNode, ledger: int, entry: int = 0) -> Status:
    request = ReadRequest(LedgerId(ledger), EntryId(entry), 1, 100)
    return (await node.storage.read(request)).status
