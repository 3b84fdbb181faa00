"""Reads the records of one connection's partitions, finds their offsets, and deletes old ones."""

import asyncio
import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from broker.access.rules import CONSUME, Resource
from broker.api.refusal import Refusal
from broker.features.groups.api import client_of
from broker.protocols.kafka import configs
from broker.protocols.kafka.client import KafkaClient, concurrently
from broker.protocols.kafka.codec import EncodedItems
from broker.protocols.kafka.errors import FAILURES, READING, KafkaCode, code_of
from broker.protocols.kafka.messages.records import (
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    FetchedPartition,
    FetchedTopic,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    ListedPartition,
    ListedTopic,
    ListOffsetsRequest,
    ListOffsetsResponse,
    TrimmedPartition,
    TrimmedTopic,
)
from broker.protocols.kafka.outbound import batch_of, marker_at
from broker.service.administration import operations as ops
from broker.topic.fetching.fetcher import Fetcher
from broker.topic.memory.read_ahead import MIN_READ_BYTES
from broker.topic.memory.share import Account
from ledger.offload.waiting import ColdReads, StillLoading, limited_wait
from magnetar.errors import InvalidFrame, Unauthorized
from magnetar.runtime.clock import yield_to_loop
from tenants.acl_index import DESCRIBE
from tenants.policies import RETENTION_FOR_KAFKA

FULL_FETCH_EPOCHS: Final = (0, -1)
"""A fetch with such an epoch names all its partitions, whatever its session is (KIP-227)."""
MAX_WAIT_S: Final = 60.0
READ_TIMEOUT_S: Final = 20.0
COLD_WAIT_S: Final = 0.5
"""The minimum wait for offloaded records if there are no others, as `remote.fetch.max.wait.ms`."""
MAX_READ_BYTES: Final = 4 << 20
"""The most that one partition gets in a response, beyond its first batch."""
IDLE_READS_KEPT_S: Final = 5.0
"""How long after a fetch its idle partitions are remembered. They keep closed topics in memory."""
LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LAST_TIERED, FIRST_PENDING_UPLOAD = range(
    -1, -7, -1
)
_FIRST_VERSIONS: Final = {
    LATEST: 1,
    EARLIEST: 1,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LAST_TIERED: 9,
    FIRST_PENDING_UPLOAD: 11,
}
"""The version of ListOffsets that introduced each special timestamp."""
STORAGE_ERROR_VERSION: Final = 6
ZSTD_VERSION: Final = 10
"""An older Fetch gets such batches without their compression."""
READ_COMMITTED: Final = 1
_UNOPENED: Final = FetchedPartition()

Key = tuple[str, int]


class Read:
    """The progress of one partition in a fetch.

    A read that has found nothing is *idle*. If the next fetch asks for the same, it takes the read
    over with its encoded result, and reads the partition only if that has changed.
    """

    __slots__ = (
        "encoded",
        "fetcher",
        "idle_state",
        "key",
        "left_bytes",
        "max_bytes",
        "offset",
        "parts",
        "ready",
        "result",
    )

    def __init__(self, topic: str, fetcher: Fetcher, wanted: FetchPartition, ready: Ready) -> None:
        self.key = topic, wanted.index
        self.fetcher = fetcher
        self.offset = wanted.offset
        self.left_bytes = min(max(wanted.max_bytes, 1), MAX_READ_BYTES)
        self.max_bytes = wanted.max_bytes
        self.result = FetchedPartition(wanted.index)
        self.ready = ready
        self.parts: list[bytes | memoryview] = []
        self.idle_state: object = None
        """The `Fetcher.state` in which there was nothing to read, or None."""
        self.encoded = b""

    def note_ends(self) -> None:
        """Put the partition's high watermark and last stable offset into the result."""
        self.result.high_watermark = self.fetcher.end_offset
        self.result.last_stable_offset = self.fetcher.readable_end(True)

    def wake(self) -> None:
        """Make the fetch read this partition again."""
        self.ready.reads[self] = None
        self.ready.event.set()


class Ready:
    """The reads whose partitions may have changed."""

    def __init__(self) -> None:
        self.reads: dict[Read, None] = {}
        self.event = asyncio.Event()


Plan = list[tuple[str, list[Read | FetchedPartition]]]
"""The topics of a fetch, with a read or an error for each partition."""


class Fetch:
    """One request. It waits until it has `min_bytes`, a full partition, an error, or no time.

    Offloaded records are read in the background, for this request or a later one.
    """

    def __init__(
        self,
        request: FetchRequest,
        version: int,
        max_bytes: int,
        ready: Ready,
        cold_reads: ColdReads[Key],
        memory: Account,
    ) -> None:
        self._version = version
        self._memory = memory
        self._cold_reads = cold_reads
        self._min_bytes = request.min_bytes
        self._committed = request.isolation_level == READ_COMMITTED
        self._left_bytes = max(min(request.max_bytes, max_bytes), 1)
        self._wait_s = min(max(request.max_wait_ms, 0) / 1000, MAX_WAIT_S)
        self._ready = ready
        self._size_bytes = self.messages = 0
        self.has_waited = self.has_error = self._is_full = self._has_full_partition = False

    async def run(self, reads: Sequence[Read], now_s: float) -> None:
        """Fill in the results of the reads, waiting for records as long as the request allows."""
        loop, ready = asyncio.get_running_loop(), self._ready
        deadline_s, cold_deadline_s = loop.time() + self._wait_s, loop.time() + COLD_WAIT_S
        for read in reads:
            fetcher = read.fetcher
            fetcher.waiting[read.wake] = None
            if read.idle_state == fetcher.state():
                fetcher.touch(now_s)
            else:
                read.idle_state = None
                read.result.high_watermark = -1
                ready.reads[read] = None
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline_s + READ_TIMEOUT_S) as timeout:
                    while True:
                        retry_s = loop.time() + await self._read_ready()
                        end_s, is_complete = deadline_s, self._is_complete
                        if self._cold_reads and not (self._size_bytes or self.has_error):
                            end_s, is_complete = max(end_s, cold_deadline_s), False
                        if is_complete or loop.time() >= end_s:
                            break
                        self.has_waited = True
                        with suppress(TimeoutError):
                            async with asyncio.timeout_at(min(retry_s, end_s)):
                                await ready.event.wait()
        finally:
            self._memory.set(0)
            for read in reads:
                del read.fetcher.waiting[read.wake]
            ready.reads.clear()
        for read in reads:
            if read.idle_state is not None:
                continue
            read.result.records = b"".join(read.parts)
            if timeout.expired() and read.result.high_watermark < 0 and not read.result.error:
                read.result.error = KafkaCode.KAFKA_STORAGE_ERROR
            if (
                read.result.error == KafkaCode.KAFKA_STORAGE_ERROR
                and self._version < STORAGE_ERROR_VERSION
            ):
                read.result.error = KafkaCode.NOT_LEADER_OR_FOLLOWER

    @property
    def _is_complete(self) -> bool:
        is_limited = self._is_full or self._has_full_partition
        return self.has_error or is_limited or self._size_bytes >= self._min_bytes

    async def _read_ready(self) -> float:
        """Read the ready partitions, and return the time until a throttled one may be read."""
        reads, self._ready.reads, retry_s = self._ready.reads, {}, math.inf
        self._ready.event.clear()
        for read in reads:
            fetcher, result = read.fetcher, read.result
            state = fetcher.state()
            read.idle_state = None
            read.encoded = b""
            try:
                if throttle_s := fetcher.throttle_s():
                    self._ready.reads[read], retry_s = None, min(retry_s, throttle_s)
                elif read.left_bytes > 0 and not self._is_full:
                    with suppress(StillLoading), self._cold_reads.attempt(read.key, read.wake):
                        await self._read(read)
                    self._has_full_partition |= read.left_bytes <= 0
                result.start_offset = await fetcher.start_offset()
                read.note_ends()
                if not read.parts and read.left_bytes > 0 and self._is_at_end(read):
                    read.idle_state = state
            except FAILURES as error:
                self.has_error, code = True, code_of(error, READING)
                await yield_to_loop()
                if not read.parts:  # otherwise the next fetch gets the error
                    result.error = code
        return retry_s

    def _is_at_end(self, read: Read) -> bool:
        result = read.result
        end = result.last_stable_offset if self._committed else result.high_watermark
        return max(result.start_offset, end) <= read.offset <= result.high_watermark

    async def _read(self, read: Read) -> None:
        if not self._memory.has_room:
            self._left_bytes = min(self._left_bytes, MIN_READ_BYTES)
        max_bytes, size_bytes, last = min(read.left_bytes, self._left_bytes), 0, None
        messages = 0
        end = read.fetcher.readable_end(self._committed)
        if read.offset < end:
            self._memory.set(self._size_bytes + max_bytes)
        entries = await read.fetcher.read(read.offset, max_bytes, self._committed)
        if not entries and read.offset < end:  # the log ends with a gap
            read.parts.append(marker := marker_at(end - 1, 0))
            read.offset = end
            self._size_bytes += len(marker)
        has_append_times = configs.produce_rules(read.fetcher.policies).has_append_times
        for fetched in entries:
            try:
                parts = batch_of(fetched, has_append_times, self._version >= ZSTD_VERSION)
            except InvalidFrame:
                if last is None:
                    raise
                break
            batch_bytes = sum(map(len, parts))
            # The first batch of a response may have any size, so that no consumer gets stuck.
            if size_bytes + batch_bytes > max_bytes and (self._size_bytes or size_bytes):
                read.left_bytes = 0
                self._is_full |= size_bytes + batch_bytes > self._left_bytes
                break
            messages += len(fetched.offsets)
            if last is not None and not read.fetcher.affords(messages, size_bytes + batch_bytes):
                read.left_bytes = 0
                break
            read.parts += parts
            self.messages += len(fetched.offsets)
            size_bytes, last = size_bytes + batch_bytes, fetched
        if last is not None:
            read.fetcher.served(read.offset, last, size_bytes)
            read.offset = last.offsets.stop
            read.left_bytes -= size_bytes
            self._left_bytes -= size_bytes
            self._size_bytes += size_bytes
            self._is_full |= self._left_bytes <= 0
            read.note_ends()
            if read.left_bytes > 0 and read.offset < read.fetcher.readable_end(self._committed):
                read.wake()
        self._memory.set(self._size_bytes)
        if entries:
            await yield_to_loop()


class Fetches:
    """Handles Fetch, ListOffsets and DeleteRecords, and caches the connection's fetchers."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client
        self._fetchers = WeakValueDictionary[Key, Fetcher]()
        self._idle_reads: dict[str, dict[int, Read]] = {}
        self._idle_format = (0, 0)
        """The version and the isolation level of the fetch that has left `_idle_reads`."""
        self._idle_timer: asyncio.TimerHandle | None = None

    def close(self) -> None:
        self._take_idle_reads()

    def _take_idle_reads(self) -> dict[str, dict[int, Read]]:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None
        idle_reads = self._idle_reads
        self._idle_reads = {}
        return idle_reads

    async def _open(
        self, keys: Iterable[Key], acl_operation: str = ""
    ) -> dict[Key, Fetcher | Exception]:
        """Return the partitions to read. Their topics are authorized for each request."""
        refused: dict[Key, Fetcher | Exception] = {}
        refusals: dict[str, Exception | None] = {}
        allowed = []
        for key in keys:
            if (topic := key[0]) not in refusals:
                refusals[topic] = await self._refusal(topic, acl_operation)
            if (refusal := refusals[topic]) is not None:
                refused[key] = refusal
            else:
                allowed.append(key)
        return refused | await self._open_authorized(allowed, acl_operation)

    async def _open_authorized(
        self, keys: Iterable[Key], acl_operation: str = ""
    ) -> dict[Key, Fetcher | Exception]:
        known = self._fetchers
        found: dict[Key, Fetcher | Exception] = {}
        missing = []
        for key in keys:
            if (fetcher := known.get(key)) is not None and not fetcher.is_closed:
                found[key] = fetcher
            else:
                missing.append(key)
        if missing:
            found |= await concurrently(missing, partial(self._load, acl_operation=acl_operation))
            for key in missing:
                has_room = key in known or len(known) < self._client.limits.max_partitions
                if isinstance(loaded := found[key], Fetcher) and has_room:
                    known[key] = loaded
        return found

    async def _refusal(self, topic: str, acl_operation: str) -> Exception | None:
        client = self._client
        try:
            resource = Resource.of(client.name_of(topic))
            await client.broker.permit(client.principal, CONSUME, resource.requiring(acl_operation))
            if not acl_operation:
                client.broker.connections.use(client.principal, CONSUME, resource)
        except FAILURES as error:
            return error.with_traceback(None)  # whose frames would refer to the error
        return None

    async def _load(self, key: Key, acl_operation: str = "") -> Fetcher:
        client = self._client
        name = (await client.describe_authorized(client.name_of(key[0]))).partition(key[1])
        return await client.requests.fetcher(client.principal, name, acl_operation)

    async def fetch(self, request: FetchRequest) -> FetchResponse:
        """Respond with session id 0, which makes the client name all partitions each time."""
        if request.session_id and request.session_epoch not in FULL_FETCH_EPOCHS:
            return FetchResponse(error=KafkaCode.FETCH_SESSION_ID_NOT_FOUND)
        client = self._client
        ready = Ready()
        plan = await self._plan(request, ready)
        reads = [read for _, partitions in plan for read in partitions if isinstance(read, Read)]
        memory = Account(client.broker.memory.deliveries, client.namespace.tenant)
        max_bytes = client.limits.max_fetch_bytes
        fetch = Fetch(request, client.header.version, max_bytes, ready, client.cold_reads, memory)
        fetch.has_error = len(reads) < sum(len(partitions) for _, partitions in plan)
        if client.cold_reads:
            client.cold_reads.keep_only({read.key for read in reads})
        await fetch.run(reads, client.broker.clock.monotonic_s())
        topics = self._results(plan)
        with_records = [read for read in reads if read.parts]
        if fetch.has_waited and client.broker.access.on:
            await self._withhold_forbidden(topics, {read.key[0] for read in with_records})
        size_bytes = sum(len(read.result.records or b"") for read in with_records)
        client.traffic.count_out(fetch.messages, size_bytes)
        return FetchResponse(_throttle_ms(reads), topics=topics)

    async def _plan(self, request: FetchRequest, ready: Ready) -> Plan:
        """Authorize each topic, take over the idle reads that still fit, and open the others."""
        idle_reads = self._take_idle_reads()
        idle_format = self._client.header.version, request.isolation_level
        if idle_format != self._idle_format:
            self._idle_format = idle_format
            idle_reads.clear()
        plan: Plan = []
        unopened = []
        refusals: dict[str, Exception | None] = {}
        for topic in request.topics:
            partitions: list[Read | FetchedPartition] = []
            plan.append((topic.name, partitions))
            if topic.partitions and topic.name not in refusals:
                refusals[topic.name] = await self._refusal(topic.name, "")
            if (refusal := refusals.get(topic.name)) is not None:
                code = code_of(refusal, READING)
                partitions += (FetchedPartition(wanted.index, code) for wanted in topic.partitions)
                continue
            idle = idle_reads.get(topic.name, {})
            for wanted in topic.partitions:
                read = idle.pop(wanted.index, None)
                if (
                    read is not None
                    and read.offset == wanted.offset
                    and read.max_bytes == wanted.max_bytes
                    and not read.fetcher.is_closed
                ):
                    read.ready = ready
                    partitions.append(read)
                else:
                    unopened.append((topic.name, wanted, partitions, len(partitions)))
                    partitions.append(_UNOPENED)
        fetchers = await self._open_authorized(
            (name, wanted.index) for name, wanted, _, _ in unopened
        )
        await self._keep_records(fetchers)
        client = self._client_name()
        for name, wanted, partitions, place in unopened:
            if isinstance(fetcher := fetchers[name, wanted.index], Exception):
                partitions[place] = FetchedPartition(wanted.index, code_of(fetcher, READING))
            else:
                partitions[place] = Read(name, fetcher, wanted, ready)
                fetcher.fetches.note(client, max(wanted.offset, 0))
        return plan

    def _client_name(self) -> str:
        return client_of(f"/{self._client.address.host}", self._client.header.client_id)

    async def _keep_records(self, fetchers: dict[Key, Fetcher | Exception]) -> None:
        """Turn on Kafka's default retention. If that fails, the next fetch tries again."""
        client = self._client
        topics = {
            topic: None
            for (topic, _), fetcher in fetchers.items()
            if isinstance(fetcher, Fetcher) and fetcher.policies.is_default(RETENTION_FOR_KAFKA)
        }
        if topics:
            await concurrently(topics, lambda topic: client.keep_records(client.name_of(topic)))

    def _results(self, plan: Plan) -> list[FetchedTopic]:
        """Encode the results, and keep the idle reads for the next fetch."""
        header = self._client.header
        topics = []
        for name, partitions in plan:
            results = EncodedItems[FetchedPartition](header.version, flexible=header.is_flexible)
            topics.append(FetchedTopic(name, results))
            idle = {}
            for read in partitions:
                if not isinstance(read, Read):
                    results.add(read)
                elif read.idle_state is None:
                    results.add_uncopied(read.result)
                else:
                    read.encoded = results.add(read.result, read.encoded)
                    idle[read.result.index] = read
            if idle:
                self._idle_reads.setdefault(name, {}).update(idle)
        if self._idle_reads:
            loop = asyncio.get_running_loop()
            self._idle_timer = loop.call_later(IDLE_READS_KEPT_S, self._take_idle_reads)
        return topics

    async def _withhold_forbidden(self, topics: list[FetchedTopic], with_records: set[str]) -> None:
        """Authorize the topics with records again, since rights can end while a fetch waits."""
        for topic in topics:
            if topic.name in with_records and (refusal := await self._refusal(topic.name, "")):
                code = code_of(refusal, READING)
                topic.partitions = [FetchedPartition(x.index, code) for x in topic.partitions]

    async def list_offsets(self, request: ListOffsetsRequest) -> ListOffsetsResponse:
        """Return each partition's earliest or latest offset, or the offset for a time."""
        times_ms = {
            (topic.name, one.index): one.timestamp_ms
            for topic in request.topics
            for one in topic.partitions
        }
        fetchers = await self._open(times_ms, DESCRIBE)
        committed = request.isolation_level == READ_COMMITTED
        version = self._client.header.version
        found = await concurrently(
            times_ms,
            lambda key: _listed(key[1], fetchers[key], times_ms[key], committed, version),
            READ_TIMEOUT_S,
        )

        client = self._client_name()
        for key, listed in found.items():
            if isinstance(fetcher := fetchers[key], Fetcher) and not isinstance(listed, Exception):
                fetcher.lookups.note(
                    client, listed.offset if listed.offset >= 0 else fetcher.end_offset
                )

        def result(key: Key) -> ListedPartition:
            one = found[key]
            return (
                ListedPartition(key[1], code_of(one, READING))
                if isinstance(one, Exception)
                else one
            )

        return ListOffsetsResponse(
            topics=[
                ListedTopic(
                    topic.name, [result((topic.name, one.index)) for one in topic.partitions]
                )
                for topic in request.topics
            ]
        )

    async def delete_records(self, request: DeleteRecordsRequest) -> DeleteRecordsResponse:
        """Delete the records before an offset, and return each partition's new start offset."""
        topics = []
        for topic in request.topics:
            offsets = {one.index: one.offset for one in topic.partitions}
            found = await concurrently(offsets, partial(self._delete, topic.name, offsets))
            results = [
                TrimmedPartition(index, error=code_of(start, READING))
                if isinstance(start, Exception)
                else TrimmedPartition(index, start)
                for index, start in found.items()
            ]
            topics.append(TrimmedTopic(topic.name, results))
        return DeleteRecordsResponse(topics=topics)

    async def _delete(self, topic: str, offsets: dict[int, int], index: int) -> int:
        client, operation, offset = self._client, ops.Topics.truncate, offsets[index]
        name = client.name_of(topic)
        audit = f"delete the records of partition {index} of {name.full} before {offset}"
        async with client.administration(operation, name, audit):
            policies = await client.broker.resolver.resolve(name)
            if configs.all_configs(policies)[configs.CLEANUP_POLICY] == "compact":
                raise Refusal(
                    KafkaCode.POLICY_VIOLATION,
                    f"cannot delete records of {name.full}; add delete to its cleanup.policy",
                )
            partition = (await client.describe_authorized(name)).partition(index)
            return await client.requests.delete_before(
                client.principal, partition, None if offset == LATEST else offset
            )


def _throttle_ms(reads: Iterable[Read]) -> int:
    """Return the time until any partition may be read. The client sends no fetch meanwhile."""
    waits_s = []
    for read in reads:
        if not (wait_s := read.fetcher.throttle_s()):
            return 0
        waits_s.append(wait_s)
    return int(min(waits_s, default=0) * 1000)


async def _tier_offset(fetcher: Fetcher, kind: int) -> int:
    """Return an offset at the border between the bookies and the object store, or -1."""
    end = fetcher.offloaded_end(store_only=kind == EARLIEST_LOCAL)
    if kind == LAST_TIERED:
        return end - 1
    if kind == FIRST_PENDING_UPLOAD and not (end or fetcher.policies.offloads):
        return -1
    return max(end, await fetcher.start_offset())


async def _listed(
    index: int, fetcher: Fetcher | Exception, time_ms: int, committed: bool, version: int
) -> ListedPartition:
    is_unknown = time_ms < 0 and version < _FIRST_VERSIONS.get(time_ms, math.inf)
    if is_unknown and not isinstance(fetcher, Unauthorized):
        raise Refusal(KafkaCode.UNSUPPORTED_VERSION, f"unsupported special timestamp {time_ms}")
    if isinstance(fetcher, Exception):
        raise fetcher
    if time_ms == LATEST:
        return ListedPartition(index, offset=fetcher.readable_end(committed))
    if time_ms == EARLIEST:
        return ListedPartition(index, offset=await fetcher.start_offset())
    if time_ms in (EARLIEST_LOCAL, LAST_TIERED, FIRST_PENDING_UPLOAD):
        return ListedPartition(index, offset=await _tier_offset(fetcher, time_ms))
    with limited_wait():  # the connection's later requests wait for this one
        if time_ms == MAX_TIMESTAMP:
            found = await fetcher.find_max_time()
        else:
            found = await fetcher.find_time(time_ms)
    if found is None or found[0] >= fetcher.readable_end(committed):
        return ListedPartition(index)
    return ListedPartition(index, offset=found[0], timestamp_ms=found[1])
