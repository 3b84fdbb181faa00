"""Checks the rules of offloading at each change of a topic or an object, and at the end."""

import asyncio
import random
from collections.abc import Callable, Iterator
from itertools import chain
from typing import TYPE_CHECKING

from broker.service.broker import Broker
from broker.topic.log.holes import LOST
from broker.topic.topic import Topic
from ledger.offload.cleaner import ObjectCleaner
from ledger.offload.layout import Block, decode_index
from ledger.offload.store import OffloadStore
from ledger.offloaded_ledgers import Offloading
from ledger.position import Position
from magnetar.errors import MagnetarError
from metadata import paths
from metadata.offloads import decode_object_store
from metadata.partitioned_topics import decode_any_topic
from metadata.restorations import decode_restorations
from metadata.topics import LedgerInfo, TopicRecord
from tests.sim.loop import SimulationError
from tests.sim.objects.plan import OffloadPlan
from tests.sim.objects.store import DOWN, ObjectService, SimObjects
from tests.sim.processes import Process

if TYPE_CHECKING:
    from tests.sim.cluster_world import ClusterWorld

FINISH_S = 40.0
READ_PAUSE_S = 0.25

OFFLOADED = "ledger offloaded"
FREED = "bookies freed of an offloaded ledger"
UPLOADED_AGAIN = "object dropped by its second check"
OFFLOADED_TRIMMED = "offloaded ledger trimmed"
UPLOAD_DELETED = "unrecorded upload deleted"
COLD_READ = "read from an object"
COLD_READ_FAILED = "read from an object failed"
LONG_OUTAGE = "all published while the object store is down"
REQUIRED = (OFFLOADED, FREED, OFFLOADED_TRIMMED, UPLOAD_DELETED, COLD_READ, COLD_READ_FAILED)


class OffloadWatch:
    """The object store of one cluster, and the checks of what brokers do with it."""

    def __init__(self, world: ClusterWorld, plan: OffloadPlan) -> None:
        self._world = world
        self.plan = plan
        self._counts = world.rare.counts
        chance = random.Random(f"{world.config.seed}/objects")
        self.service = ObjectService(world.loop, chance, world.trace, self._counts)
        self.service.delay_max_s = plan.delay_max_s
        self.service.observers.append(self._object_changed)
        world.audit.on_topic = self._topic_changed
        if plan.loses_trims:
            world.service.loses = lambda *request: self._is_trim(*request) and chance.random() < 0.5
        self._ever_named: set[str] = set()
        self._inherited: set[str] = set()
        """The objects from before the last restore, which may be unclaimed (O8)."""
        self._protected: set[str] = set()
        """The inherited objects that must stay, because the restore was marked."""
        self._is_in_long_outage = False
        self.on_named: Callable[[str], None] | None = None
        """Called once, with the owner, when the next object is recorded."""

    def connect(self, process: Process) -> SimObjects:
        return SimObjects(self.service, process.host)

    def offloading_of(self, process: Process) -> Offloading:
        """Return what a process without a broker needs to read offloaded ledgers."""
        store = OffloadStore(
            self.connect(process), process.store, process.clock, process.chance(), self.plan.limits
        )
        return Offloading(store, ObjectCleaner(store, process.store, process.clock))

    def snapshot(self) -> Callable[[], None]:
        """Return a function that puts the present objects back."""
        service = self.service
        objects, damaged = dict(service.objects), set(service.damaged)

        def restore() -> None:
            service.late.clear()
            service.objects, service.damaged = dict(objects), set(damaged)

        return restore

    def restored(self, *, is_marked: bool) -> None:
        """Note a restore of the metadata. If it is marked, the present objects must all stay."""
        self.service.finish_late()  # a real restore takes longer than they do
        self._inherited = {*self.service.objects}
        deleted_by_original = (+self.service.deletes_in_flight).keys()
        self._protected = self._inherited - deleted_by_original if is_marked else set()

    # --- the state --------------------------------------------------------------------------
    def _stored(self, path: str, decode: Callable):
        node = self._world.service.tree.nodes.get(path)
        return node and decode(node.value)

    def _key(self, info: LedgerInfo) -> str:
        folder = self._stored(paths.OBJECT_STORE, decode_object_store).folder
        return f"{folder}/ledgers/{info.ledger_id}/{info.offload.name}"

    def _topics(self) -> Iterator[TopicRecord]:
        audit = self._world.audit
        for name, topic in audit.topics.items():
            if not topic.deleting and name not in audit.deleted_topics:
                yield topic

    def _named(self) -> dict[str, tuple[TopicRecord, LedgerInfo]]:
        return {
            self._key(info): (topic, info)
            for topic in self._topics()
            for info in topic.ledgers
            if info.offload is not None
        }

    def _is_of_this_generation(self, key: str) -> bool:
        restorations = self._stored(paths.RESTORATIONS, decode_restorations)
        name = key.rpartition("/")[2].removeprefix("marker-")
        return name.startswith(f"{restorations.end if restorations else 0:x}-")

    def _is_trim(self, method: str, arguments: tuple) -> bool:
        """Return whether a request before the heal removes an offloaded ledger from its topic."""
        if self._world.healed or method != "put" or not arguments[0].startswith("/topics/"):
            return False
        after = decode_any_topic(arguments[1])
        if (before := self._world.audit.topics.get(after.name)) is None:
            return False
        count = max(getattr(after, "trimmed_ledgers", 0) - before.trimmed_ledgers, 0)
        return any(info.offload for info in before.ledgers[:count])

    def awaiting_second_check(self) -> list[str]:
        """Return the keys of the objects that no broker has begun to check again."""
        brokers = self._world.broker_processes
        now_ms = max(max(one.clock.latest_ms, one.clock.wall_ms()) for one in brokers)
        lag_ms = self.plan.policies["offload_deletion_lag_ms"]
        loaded = (topic for one in brokers if one.broker for topic in one.broker.registry.all())
        busy = {topic.name for topic in loaded if topic.offloader.is_running}
        return [
            key
            for key, (topic, info) in self._named().items()
            if info.on_bookies and now_ms < info.offload.offloaded_ms + lag_ms
            if topic.name not in busy and self.service.is_whole(key)
        ]

    # --- at each change ---------------------------------------------------------------------
    def _fail(self, text: str) -> None:
        self._world.audit.violations.append(text)

    def _topic_changed(self, before: TopicRecord, after: TopicRecord) -> None:
        old = {info.ledger_id: info for info in before.ledgers if info.offload is not None}
        for info in after.ledgers:
            was = old.pop(info.ledger_id, None)
            if (was and was.offload) != info.offload:
                self._offload_changed(after, was, info)
        self._counts[OFFLOADED_TRIMMED] += len(old)

    def _offload_changed(self, topic: TopicRecord, was: LedgerInfo | None, now: LedgerInfo) -> None:
        ledger = f"ledger {now.ledger_id} of {topic.name}"
        if was is not None and not was.on_bookies:
            self._fail(f"O2 {ledger} had only {was.offload}, and now has {now.offload}")
        elif now.offload is None:
            self._counts[UPLOADED_AGAIN] += 1
        elif not self.service.is_whole(key := self._key(now)):
            step = "O1 was recorded" if now.on_bookies else "O2 left the bookies"
            self._fail(f"{step}, but its object is missing or damaged: {ledger}")
        elif not now.on_bookies:
            self._counts[FREED] += 1
        else:
            self._counts[OFFLOADED] += 1
            self._ever_named.add(key)
            self._check_content(key, now)
            if self.on_named is not None:
                strike, self.on_named = self.on_named, None
                strike(topic.owner.broker_id)

    def _check_content(self, key: str, info: LedgerInfo) -> None:
        content = self.service.objects[key]
        bodies = [
            body
            for block in decode_index(content).blocks
            for body in Block(block, content[block.offset :][: block.size_bytes]).entries()
        ]
        if len(bodies) != info.entries:
            self._fail(f"O1 {key} has {len(bodies)} of {info.entries} entries")
        for entry_id, body in enumerate(bodies):
            self._world.values.check(key, info.ledger_id, entry_id, body)

    def _object_changed(self, key: str) -> None:
        is_deleted = key not in self.service.objects
        marker = self._stored(paths.OBJECT_STORE, decode_object_store)
        if marker and is_deleted and key.endswith(f"/{marker.marker}"):
            self._fail("O4 the marker was deleted")
        if is_deleted and key in self._protected:
            rule = "B4" if key.startswith("backups/") else "O6"
            self._fail(f"{rule} a restored cluster deleted {key}, which its original may need")
        if key not in self._ever_named:
            self._counts[UPLOAD_DELETED] += is_deleted and not key.startswith("backups/")
        elif key in self._named():
            step = "O3 deleted" if is_deleted else "O1 written again"
            self._fail(f"{step} while a topic's record names it: {key}")

    # --- in each broker ---------------------------------------------------------------------
    async def read_cold(self, broker: Broker, chance: random.Random) -> None:
        """Keep reading offloaded ledgers, because most consumers of a world follow the tail."""
        while not self._world.healed:
            await asyncio.sleep(chance.uniform(0.0, 2 * READ_PAUSE_S))
            cold = [
                (topic, info)
                for topic in broker.registry.all()
                for info in topic.log.managed.record.ledgers
                if not info.on_bookies
            ]
            reads = [
                self._read(broker, topic, info, chance.randrange(info.entries))
                for topic, info in chance.sample(cold, min(len(cold), 2))
            ]
            await asyncio.gather(*reads)

    async def _read(self, broker: Broker, topic: Topic, info: LedgerInfo, entry_id: int) -> None:
        try:
            entries = await topic.log.managed.read(Position(info.ledger_id, entry_id), 4, 1_000)
        except MagnetarError as error:
            self._counts[COLD_READ_FAILED] += 1
            if isinstance(error, LOST) and self._key(info) in self._named():
                self._fail(f"O4 a ledger with a whole object is reported as lost: {error}")
        else:
            self._counts[COLD_READ] += 1
            for one in entries:
                at = one.position
                self._world.values.check("a cold read", at.ledger_id, at.entry_id, one.body)
        cache = broker.parts.offloading.store.cache
        loading = sum(one.task is not None for one in cache._loads.values())
        is_alone = len(cache._values) + len(cache._unread) + loading == 1
        if cache.size_bytes > self.plan.limits.cache_bytes and not is_alone:
            self._fail(f"O5 the cache has {cache.size_bytes} bytes")

    # --- the end ----------------------------------------------------------------------------
    def plan_long_outage(self) -> None:
        def begin() -> None:
            self._is_in_long_outage = True
            self.service.faults[DOWN] += 1

        if self.plan.long_outage_s is not None:
            self._world.loop.after(self.plan.long_outage_s, begin)

    async def serve_until(self, what: str, condition: Callable[[], bool]) -> None:
        """Interrupt a long outage until the condition holds."""
        deadline_s, is_lifted = self._world.loop.time() + 2 * FINISH_S, False
        while not condition():
            if self._is_in_long_outage and not is_lifted:
                self.service.faults[DOWN] -= 1
                is_lifted = True
            if self._world.loop.time() > deadline_s:
                raise SimulationError(f"not in time: {what}")
            await asyncio.sleep(0.1)
        self.service.faults[DOWN] += is_lifted

    async def end_long_outage(self) -> None:
        """Require that publishing needs no object store, and bring the store back."""
        if self._is_in_long_outage:
            what = "O1 publishing goes on while the object store is down"
            await self._world.within(what, FINISH_S, self._world.enough_published)
            self._counts[LONG_OUTAGE] += 1
            self.service.faults[DOWN] -= 1

    async def finished(self) -> None:
        """Wait until all that is due is offloaded, and the store has no other objects."""
        loop = self._world.loop
        deadline_s = loop.time() + FINISH_S
        self.service.finish_late()
        # Some clients of a world never stop publishing.
        ledger_ids = {info.ledger_id for topic in self._topics() for info in topic.ledgers}
        keys = [*self.service.objects]
        while left := next(chain(self._undone(ledger_ids), self._left_over(keys)), None):
            if loop.time() > deadline_s:
                raise SimulationError(f"after {FINISH_S:g} s without faults: {left}")
            await asyncio.sleep(0.1)

    def _undone(self, ledger_ids: set[int]) -> Iterator[str]:
        policies = self._world.policies
        for topic in self._topics():
            size_bytes = 0
            for info in (one for one in reversed(topic.ledgers) if one.ledger_id in ledger_ids):
                size_bytes += info.size_bytes
                is_due = info.entries > 0 and size_bytes > policies.offload_threshold_bytes
                if is_due and info.offload is None:
                    yield f"O1 ledger {info.ledger_id} of {topic.name} is not offloaded"
                if info.offload and info.on_bookies and policies.offload_deletion_lag_ms >= 0:
                    yield f"O2 ledger {info.ledger_id} of {topic.name} stays on the bookies"
                if not info.on_bookies and info.ledger_id in self._world.audit.ledgers:
                    yield f"O2 ledger {info.ledger_id} of {topic.name} is not deleted"

    def _left_over(self, keys: list[str]) -> Iterator[str]:
        if not (marker := self._stored(paths.OBJECT_STORE, decode_object_store)):
            return
        needed = {*self._named(), *self._inherited, f"{marker.folder}/{marker.marker}"}
        if self._may_have_unclaimed(marker.folder):
            needed.update(key for key in keys if "/marker-" in key)
        for key in filter(self.service.objects.__contains__, keys):
            is_own = key.startswith(marker.folder) and self._is_of_this_generation(key)
            if is_own and key not in needed:
                yield f"O3 {key} is left over"

    def _may_have_unclaimed(self, folder: str) -> bool:
        """Return whether an object from before the last restore belongs to no topic (O8)."""
        listed = {str(info.ledger_id) for topic in self._topics() for info in topic.ledgers}
        return any(
            key.startswith(f"{folder}/ledgers/") and key.split("/")[2] not in listed
            for key in self._inherited & self.service.objects.keys()
        )
