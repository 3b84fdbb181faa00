"""A complete bookie: identity, storage, server, registration, garbage collection and repair.

Startup takes these steps in order:

1. Check the cookie.
2. Replay the log.
3. Check whether the disk or the metadata was restored from a backup.
4. If data was lost, record the highest ledger id that may be affected.
5. Open the port and register the bookie.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from typing import Final, Protocol

from bookie.compaction import Compactor
from bookie.damage_report import DamageReport
from bookie.erasure import Eraser
from bookie.garbage import GarbageCollector
from bookie.identity import adopt, establish_identity, repair_cookie, rewrite_if_unreadable
from bookie.index import Index
from bookie.ledger_state import ALL_LEDGERS
from bookie.repair.disk_check import DiskCheck
from bookie.repair.service import RepairService
from bookie.repair.status import RepairStatus
from bookie.restore_detector import RestoreDetector
from bookie.server import BookieServer
from bookie.settings import BookieSettings
from bookie.storage import BookieStorage
from ledger.bookie_client import FramedBookieClient
from ledger.repair.assembly import RepairParts
from magnetar import __version__
from magnetar.cluster_names import DEFAULT_CLUSTER
from magnetar.errors import CorruptRecord, MetadataError
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock
from magnetar.runtime.disk import Disk, DiskFull
from magnetar.runtime.network import Address, Network, announced
from metadata.bookies import BookieDamage, BookieRegistration, BookieRepository
from metadata.cluster import ClusterKeys, read_cluster
from metadata.ledgers import LedgerRepository
from metadata.polled_nodes import PolledFolders
from metadata.restorations import Restorations
from metadata.shutdown import unregister_on_stop
from metadata.store import MetadataStore, SessionState
from metadata.unclaimed_ledgers import Claim, UnclaimedLedgers
from serverlib.loop_turns import PROCESS_TURNS

_RETRY_S: Final = 0.5
_MAX_CHECKS_BETWEEN_READS: Final = 12
"""Damage is read again ever less often, because a bad sector can stall a disk for seconds."""

_log = logging.getLogger(__name__)


class AdminServer(Protocol):
    """The methods of `bookie.http.BookieHttp` that `BookieNode` calls.

    This protocol lets the node run without importing aiohttp.
    """

    async def start(self, address: Address) -> Address: ...

    async def stop(self) -> None: ...


class BookieNode:
    """Assembles the parts of one bookie, and starts and stops them."""

    def __init__(
        self,
        settings: BookieSettings,
        store: MetadataStore,
        network: Network,
        disk: Disk,
        index: Index,
        clock: Clock,
        random_: random.Random,
        *,
        on_fatal: Callable[[BaseException], None],
        admin: Callable[[BookieNode], AdminServer] | None = None,
        cpu_s: Callable[[], float] | None = None,
    ) -> None:
        """Create the node without starting it.

        `on_fatal` is called after a disk failure and must end the process, because the contents of
        the disk are then unknown.

        After `stop`, the caller must close `storage.index` rather than the `index` argument,
        because the node may have replaced a damaged index.
        """
        self.settings = settings
        self.keys = ClusterKeys()
        self._store = store
        self._network = network
        self._disk = disk
        self._on_fatal = on_fatal
        self._clock = clock
        self._cpu_s = cpu_s
        self._random = random_
        self._bookies = BookieRepository(store)
        self._ledger_folders = PolledFolders(store)
        self._ledgers = LedgerRepository(store, self._ledger_folders)
        self._assemble(index)
        self._restorations = Restorations(store)
        self._unclaimed = UnclaimedLedgers(store)
        self.repair_status = RepairStatus()
        self._repair_links = AsyncExitStack()
        self._cookie = b""
        self._make_admin = admin
        self._admin: AdminServer | None = None
        self._admin_address: Address | None = None
        self.server: BookieServer | None = None
        self._incarnation = f"{random_.getrandbits(64):016x}"
        self._announce_due = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._cancel_watch: Callable[[], None] = lambda: None
        self._disk_watch: asyncio.Task[None] | None = None
        self._closing = asyncio.Lock()
        self._damage_announced: tuple[BookieDamage, ...] = ()
        self.registered = False
        self.cluster_name: Callable[[], str] = lambda: DEFAULT_CLUSTER
        """Returns the cluster's name, for the labels of metrics."""

    def _assemble(self, index: Index) -> None:
        """Create the parts that depend on the index."""
        settings, clock = self.settings, self._clock
        self.storage = BookieStorage(
            self._disk,
            index,
            clock,
            self._random,
            settings.limits,
            on_fatal=self._on_fatal,
            on_read_only=lambda _: self._announce_soon(),
            cpu_s=self._cpu_s,
        )
        self.storage.states.on_node_state = self._announce_soon
        self.storage.reader.on_damage = self._announce_soon
        self.damage = DamageReport(self.storage, only_copy=settings.only_copy)
        self._compactor = Compactor(
            self.storage,
            self._random,
            live_ratio=settings.compact_below_live_ratio,
            disk_ratio=settings.compact_above_disk_ratio,
        )
        self.garbage = GarbageCollector(
            self.storage,
            self._ledger_exists,
            self._ledgers.list_bucket,
            self._compactor,
            clock,
            interval_s=settings.gc_interval_s,
            absent_for_s=settings.absent_for_s,
        )
        self._eraser = Eraser(self.storage, self.garbage, self._compactor, self._refresh_metadata)
        self._restore_detector = RestoreDetector(
            self.storage,
            self._disk,
            self._store,
            settings.bookie_id,
            clock,
            settings.mark_interval_s,
        )

    @property
    def address(self) -> Address:
        """The address at which brokers reach this bookie."""
        assert self.server is not None
        return announced(self.server.address, self.settings.advertised)

    @property
    def admin_address(self) -> Address | None:
        """The address of the HTTP port, if there is one."""
        return self._admin_address

    @property
    def ready(self) -> bool:
        """Whether the bookie is serving and registered."""
        return self.storage.serving and self.registered

    async def start(self) -> None:
        """Open the ports, replay the log and register the bookie.

        Raises WrongIdentity, DiskFull, DiskFailure, OSError, or NotFound if the cluster does not
        exist yet.
        """
        if self.settings.admin_listen is not None and self._make_admin is not None:
            # The HTTP port opens first, because supervisors would not wait for the replay of a long
            # log.
            self._admin = self._make_admin(self)
            self._admin_address = await self._admin.start(self.settings.admin_listen)
        try:
            await self._serve_with_readable_index()
        except BaseException:
            await self._close_admin()
            raise
        if self.settings.runs_repair or self.settings.only_copy:
            self._disk_watch = asyncio.create_task(self._watch_disk(), name="bookie disk")

    async def _serve_with_readable_index(self) -> None:
        try:
            await self._serve()
        except CorruptRecord as error:
            if not self.storage.index.damaged:
                raise
            _log.error("%s; starting again to rebuild the index from the log", error)
            await self._stop_serving()
            self._assemble(self.storage.index.replacement())
            await self._serve()

    async def _watch_disk(self) -> None:
        """Rebuild a damaged index, and notice when a read error has passed."""
        checks = pause = 0
        try:
            while True:
                await self._clock.sleep(self.settings.repair.check_interval_s)
                storage, checks = self.storage, checks + 1
                if self._store.state is not SessionState.CONNECTED or storage.space.is_short:
                    continue
                if storage.index.damaged and self.settings.runs_repair:
                    _log.error(
                        "the index is damaged; restarting this bookie to rebuild it from the log"
                    )
                    self.repair_status.damaged_files += 1
                    await self._restart()
                elif not (self._damage_announced or self.damage.found()):
                    checks = pause = 0
                elif checks > pause:
                    checks, pause = 0, min(pause + 1, _MAX_CHECKS_BETWEEN_READS)
                    await self._read_damage_again()
        except Exception as error:
            self._on_fatal(error)

    async def _read_damage_again(self) -> None:
        with suppress(CorruptRecord):
            await self.damage.check_again()
        if self.damage.found() != self._damage_announced:
            self._announce_soon()
        if await self.storage.unread.can_read_one():
            _log.warning("a read error has passed; restarting this bookie to replay that part")
            await self._restart()

    async def _restart(self) -> None:
        """Restart the bookie within this process, with an empty index if its own is damaged.

        A restart is needed because only the replay at startup checks the log for lost data (R17).
        """
        assert self.server is not None
        listen = Address(self.settings.listen.host, self.server.address.port)
        self.settings = replace(self.settings, listen=listen, accept_loss=False)
        forced = self.storage.space.forced
        while True:
            async with self._closing:
                await self._stop_serving()
                index = self.storage.index
                self._assemble(index.replacement() if index.damaged else index)
            self.storage.space.force(forced)
            self._incarnation = f"{self._random.getrandbits(64):016x}"
            try:
                return await self._serve()
            except MetadataError as error:
                _log.warning("cannot start yet, trying again: %s", error)
                await self._clock.sleep(self.settings.repair.check_interval_s)

    async def _serve(self) -> None:
        settings = self.settings
        cluster = await read_cluster(self._store)
        self.keys.update(cluster)
        reported_mark = await self._restore_detector.load_mark()
        replaced = await establish_identity(
            self._disk,
            self._bookies,
            settings.bookie_id,
            cluster.cluster_id,
            self._random,
            accept_loss=settings.accept_loss,
            newer_than_metadata=await self._restore_detector.disk_is_newer(),
        )
        await self.storage.start(reported_mark, only_copy=settings.only_copy)
        if replaced is not None:
            if not await self.storage.states.enter_limbo("the disk was lost and its loss accepted"):
                raise DiskFull(
                    "cannot start with --accept-loss: the disk is too full; free some space first"
                )
            await adopt(self._disk, replaced)
        self._cookie, _ = await self._bookies.get_cookie(settings.bookie_id)
        await self._restore_detector.check_stored_ledgers()
        await self._bound_limbo()
        await self.damage.find_gaps()
        if settings.accept_loss and (replaced is None or settings.only_copy):
            self.storage.reader.damage_accepted = True
            if not await self.storage.states.accept_loss("it was started with --accept-loss"):
                raise DiskFull(
                    "cannot record --accept-loss: the disk is too full; free some space first"
                )
        self.server = BookieServer(
            storage=self.storage,
            network=self._network,
            keys=self.keys,
            bookie_id=settings.bookie_id,
            clock=self._clock,
            random_=self._random,
            limits=settings.server_limits,
            start_erasure=self._eraser.start,
        )
        await self.server.start(settings.listen)
        self.storage.background.server_started()
        self._restore_detector.address = str(self.address)
        if settings.runs_repair:
            await self._start_repair()
        self.storage.space.on_free_bytes = self._announce_soon
        await self._announce()
        self._cancel_watch = self._store.on_session(self._session_changed)
        PROCESS_TURNS.on_change = self._announce_soon
        self._tasks += [
            asyncio.create_task(self._announce_forever(), name="bookie announce"),
            asyncio.create_task(self.garbage.run(), name="bookie garbage"),
            asyncio.create_task(self._restore_detector.run(), name="bookie restore detector"),
        ]

    async def _start_repair(self) -> None:
        directory = self._bookies.directory()
        await directory.start()
        self._repair_links.push_async_callback(directory.stop)
        client = FramedBookieClient(
            self._network, directory.address, self.keys, self._clock, self._random
        )
        self._repair_links.push_async_callback(client.close)
        parts = RepairParts(
            store=self._store,
            directory=directory,
            client=client,
            clock=self._clock,
            random=self._random,
            limits=self.settings.repair,
            counters=self.repair_status,
        )
        self._repair_links.push_async_callback(parts.events.finish)
        name, status = self.settings.bookie_id, self.repair_status
        disk_check = DiskCheck(
            name, self.storage, self._compactor, parts, status, self._check_small_files, self.damage
        )
        service = RepairService(name, self.storage, disk_check, parts, status, self._ledger_folders)
        await service.follow_roster()  # a leaving bookie must not register as writable
        self._tasks.append(asyncio.create_task(service.run(), name="bookie repair"))

    async def _check_small_files(self) -> None:
        self._restore_detector.check_file()
        await rewrite_if_unreadable(self._disk, self._cookie)
        await repair_cookie(self._disk, self._bookies, self.settings.bookie_id)

    async def stop(self) -> None:
        """Unregister the bookie, close its ports, finish accepted work and release all
        resources.
        """
        async with self._closing:
            if self._disk_watch is not None:
                self._disk_watch.cancel()
                await asyncio.wait([self._disk_watch])
            await self._close_admin()
            await self._stop_serving()

    async def _stop_serving(self) -> None:
        self._cancel_watch()
        PROCESS_TURNS.on_change = None
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._tasks.clear()
        self._ledger_folders.clear()
        await self._repair_links.aclose()
        if self.registered:
            await unregister_on_stop(self._store, self._bookies.unregister(self.settings.bookie_id))
        self.registered = False
        if self.server is not None:
            await self.server.stop()
        await self._eraser.stop()
        started = self.storage.serving
        await self.storage.stop()
        if started:
            await self._restore_detector.report_final()

    async def _close_admin(self) -> None:
        admin, self._admin = self._admin, None
        if admin is not None:
            await admin.stop()

    async def _bound_limbo(self) -> None:
        """Record that the data loss affects only the ledgers that exist now, not future ones."""
        if self.storage.states.node_state.fence_ceiling == ALL_LEDGERS:
            highest: LedgerId = await self._ledgers.allocate()
            await self.storage.states.bound_limbo(highest)

    async def _refresh_metadata(self) -> None:
        """Make later reads see all earlier deletions. A replica cannot lag behind our own write."""
        await self._restore_detector.check()  # before the write moves the counter that it compares
        await self._ledgers.allocate()
        self._ledger_folders.clear()

    async def _ledger_exists(self, ledger_id: LedgerId) -> bool:
        """Return whether garbage collection must keep the ledger's data (R19).

        In an empty or wrong metadata store, every ledger would look deleted. So a ledger without
        metadata counts as deleted only if the store has this disk's cookie, which proves that it is
        the right store.
        """
        if await self._ledgers.exists(ledger_id):
            return True
        cookie, _ = await self._bookies.get_cookie(self.settings.bookie_id)
        if cookie != self._cookie:
            raise MetadataError(
                "cannot collect garbage: the metadata has another disk registered for this bookie"
            )
        await self._restore_detector.check(ledger_id + 1)
        if not (await self._restorations.read()).may_lack(ledger_id):
            return False
        return await self._unclaimed.report(ledger_id) is Claim.OPEN

    # registration

    def _session_changed(self, state: SessionState) -> None:
        if state is SessionState.LOST:
            self.registered = False
        elif state is SessionState.CONNECTED:
            self._announce_soon()

    def _announce_soon(self) -> None:
        self._announce_due.set()

    async def _announce_forever(self) -> None:
        while True:
            await self._announce_due.wait()
            self._announce_due.clear()
            try:
                await self._announce()
            except MetadataError as error:
                _log.warning("cannot register this bookie, trying again: %s", error)
                self._announce_due.set()
                await self._clock.sleep(_RETRY_S)

    async def _announce(self) -> None:
        write_status = self.storage.space.write_status
        registration = BookieRegistration(
            self.settings.bookie_id,
            self.address,
            self._admin_address,
            self.settings.rack,
            read_only=write_status.read_only,
            incarnation=self._incarnation,
            read_only_because=write_status.reason,
            takes_state=write_status.read_only and write_status.takes_state,
            limbo=self.storage.states.node_state.in_limbo,
            free_bytes=self.storage.space.rough_free_bytes,
            total_bytes=self.storage.disk.total_bytes(),
            stalling_turn_ms=PROCESS_TURNS.stalling_turn_ms,
            lost_after_ms=round(self.settings.repair.lost_after_s * 1000),
            release=__version__,
            damage=self.damage.found(),
        )
        if self._admin_address is not None and self.settings.advertised is not None:
            admin = Address(self.settings.advertised.host, self._admin_address.port)
            registration = replace(registration, admin_address=admin)
        # Brokers may create ledgers as soon as they see this bookie.
        await self._restore_detector.check()
        await self._bookies.register(registration)
        self._damage_announced = registration.damage
        self.registered = True
