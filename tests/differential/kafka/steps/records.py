"""Writes, reads and deletes records."""

import gzip
import random
import zlib
from dataclasses import dataclass, field

import cramjam
import lz4.frame
import zstandard

from broker.protocols.kafka.messages import records as messages
from magnetar.entry import kafka
from tests.differential.kafka.session import code_name
from tests.differential.kafka.steps.offsets import (
    MAX_FETCHES,
    Markers,
    fetch_request,
    offset_at,
)
from tests.differential.kafka.steps.registry import action
from tests.sim.kafka import wire
from tests.sim.kafka.batches import records_in, whole_batches

MINUTE_MS = 60_000
OWN_TIME = "now"
"""The header of a record whose timestamp depends on when its step ran."""
CODECS = {
    "none": bytes,
    "gzip": gzip.compress,
    "snappy": cramjam.snappy.compress_raw,
    "lz4": lambda content: lz4.frame.compress(content, block_linked=False),
    "zstd": zstandard.compress,
}
TIMES_MS = (-1440 * MINUTE_MS, -30 * MINUTE_MS, 30 * MINUTE_MS, 120 * MINUTE_MS, None)
"""Timestamps relative to the start of a run, none close to a limit. None is Kafka's -1."""


@dataclass
class Producer:
    """A producer with an id."""

    id: int = 7
    epoch: int = 0
    sequences: dict[tuple[str, int], int] = field(default_factory=dict)
    last_batches: dict[tuple[str, int], bytes] = field(default_factory=dict)


class Producers(dict[str, Producer]):
    """The producers by label. The label of one with a transactional id begins with "x"."""

    def __missing__(self, label: str) -> Producer:
        return Producer()


def some_records(chance, usual_only=False) -> list:
    """Return records as a key, a value, a relative timestamp, and headers.

    A number as the value stands for as many random bytes, or zeros if it is negative.
    """
    if usual_only:
        keys, values = "abcd", ("1", "2", "3", None)
        return [
            [chance.choice(keys), chance.choice(values), -chance.randrange(9), []] for _ in "123"
        ]
    return [
        [
            chance.usually(chance.choice("abcd"), None, ""),
            chance.usually(str(chance.randrange(100)), None, "", 3_000, 150_000, -3_000),
            chance.usually(-chance.randrange(9) * 1000, *TIMES_MS),
            chance.usually([], [["h", "1"], ["h", "2"]], [["", None]], [["é", ""]]),
        ]
        for _ in range(chance.randint(1, 4))
    ]


def encoded(session, records, codec="none", **header) -> bytes:
    def content(value):
        if type(value) is int:
            return bytes(-value) if value < 0 else random.Random(value).randbytes(value)
        return value and value.encode()

    def as_bytes(value):
        return b"" if value == "" else content(value)

    whole = [
        (
            -1 if time_ms is None else session.started_ms + time_ms,
            as_bytes(key),
            as_bytes(value),
            [(name.encode(), as_bytes(text)) for name, text in headers],
        )
        for key, value, time_ms, headers in records
    ]
    attributes = [*CODECS].index(codec) | header.pop("attributes", 0)
    return wire.batch(*whole, compress=CODECS[codec], attributes=attributes, **header)


DAMAGES = {
    "checksum": lambda batch: batch[:-1] + bytes([batch[-1] ^ 1]),
    "cut off": lambda batch: batch[:-1],
    "two batches": lambda batch: batch * 2,
    "empty": lambda _: b"",
}


async def send(session, topic, index, batch, transactional_id=None, acks=-1, version=None):
    request = wire.produce(session.name(topic), batch, index, acks)
    request.transactional_id = transactional_id
    result = (await session.call(request, version)).topics[0].partitions[0]
    markers = session.state(Markers)
    result.base_offset = markers.counted(topic, index, result.base_offset)
    result.start_offset = markers.counted(topic, index, result.start_offset)
    return session.seen(result, "index")


@action(
    lambda chance: {
        "topic": chance.topic(),
        "partition": chance.partition(),
        "records": chance.usually(some_records(chance), [["a", 1_500_000, 0, []]])
        if chance.rarely(0.3)
        else some_records(chance),
        "codec": (codec := chance.choice([*CODECS, "none", "none"])),
        "acks": chance.usually(-1, 1, 1, 2),
        "damage": chance.choice([*DAMAGES]) if chance.rarely(0.05) else None,
        "version": chance.version(messages.ProduceRequest, 7 if codec == "zstd" else 3),
    },
    6,
)
async def produce(
    session, topic, records, partition=0, codec="none", acks=-1, damage=None, version=None
):
    batch = encoded(session, records, codec)
    batch = DAMAGES[damage](batch) if damage else batch
    return await send(session, topic, partition, batch, None, acks, version)


def _shown(value: bytes | None) -> str | None:
    if value is not None and len(value) > 100:
        return f"{len(value)} bytes, {zlib.crc32(value):x}"
    return value if value is None else value.decode()


def _time(session, time_ms: int, is_append_time: bool = False):
    if is_append_time:
        return "appended" if session.started_ms <= time_ms <= session.server.now_ms() else time_ms
    return time_ms - session.started_ms if time_ms > 0 else f"absolute {time_ms}"


async def read_all(session, topic, partition, offset, committed, max_bytes=1 << 20, version=None):
    """Fetch to the end as a consumer does. Return the last response's fields, and the records."""
    markers, found = session.state(Markers), {}
    offset = markers.real(topic, partition, offset)
    for _ in range(MAX_FETCHES):
        request = fetch_request(session.name(topic), partition, offset, committed, max_bytes)
        result = (await session.call(request, version)).topics[0].partitions[0]
        if not (batches := whole_batches(result.records)):
            break
        starts, aborted = sorted(result.aborted or (), key=lambda one: -one.first_offset), set()
        for batch in batches:
            header = kafka.header_of(batch)
            end = header.base_offset + header.last_offset_delta + 1
            while starts and starts[-1].first_offset < end:
                aborted.add(starts.pop().producer_id)
            if header.attributes & kafka.CONTROL:
                aborted.discard(header.producer_id)
            elif not (header.attributes & kafka.TRANSACTIONAL and header.producer_id in aborted):
                codec = [*CODECS][header.attributes & kafka.COMPRESSION]
                for one in (x for x in records_in(batch) if x.offset >= offset):
                    found[str(markers.counted(topic, partition, one.offset))] = {
                        "key": _shown(one.key),
                        "value": _shown(one.value),
                        "time": OWN_TIME
                        if OWN_TIME in dict(one.headers)
                        else _time(session, one.timestamp, one.timestamp_type),
                        "headers": [[name, _shown(value)] for name, value in one.headers],
                        "codec": codec,
                    }
            offset = max(offset, end)
    if result.error:
        return {"error": code_name(result.error)}
    # Kafka's stays at the start of an open transaction that was deleted.
    result.last_stable_offset = max(result.last_stable_offset, result.start_offset)
    ends = ("start_offset", "last_stable_offset", "high_watermark")
    return {x: markers.counted(topic, partition, getattr(result, x)) for x in ends} | {
        "records": found
    }


@action(
    lambda chance: {
        "topic": chance.topic(),
        "partition": chance.partition(),
        "offset": chance.usually(chance.choice((0, 0, 0, 1, 3, 6)), -1, 1000),
        "committed": chance.rarely(0.5),
        "max_bytes": chance.usually(1 << 20, 0, 100, 1000),
        "version": chance.version(messages.FetchRequest, 10),  # the first with zstd
    },
    5,
)
async def read(
    session, topic, partition=0, offset=0, committed=False, max_bytes=1 << 20, version=None
):
    return await read_all(session, topic, partition, offset, committed, max_bytes, version)


SPECIAL_TIMES = {"latest": -1, "earliest": -2, "max": -3, "earliest local": -4, "last tiered": -5}
FIRST_VERSIONS = {"max": 7, "earliest local": 8, "last tiered": 9}


@action(
    lambda chance: {
        "topic": chance.topic(),
        "partition": chance.partition(),
        "time": (time := chance.choice((*SPECIAL_TIMES, "max", 0, -3000, -4500, *TIMES_MS[:-1]))),
        "committed": chance.rarely(0.5),
        "version": chance.version(messages.ListOffsetsRequest, FIRST_VERSIONS.get(time, 2)),
    },
    4,
)
async def list_offset(session, topic, time, partition=0, committed=False, version=None):
    time_ms = SPECIAL_TIMES[time] if time in SPECIAL_TIMES else session.started_ms + time
    wanted = messages.ListTopic(
        session.name(topic), [messages.ListPartition(partition, -1, time_ms)]
    )
    response = await session.call(messages.ListOffsetsRequest(-1, committed, [wanted]), version)
    result = response.topics[0].partitions[0]
    markers = session.state(Markers)
    counted = markers.counted(topic, partition, result.offset)
    if result.timestamp_ms > 0 and markers.real(topic, partition, counted) != result.offset:
        return {"error": "a marker"}
    result.offset = counted
    is_append_time = session.started_ms < result.timestamp_ms <= session.server.now_ms()
    found_ms = _time(session, result.timestamp_ms, is_append_time)
    is_search = time == "max" or time not in SPECIAL_TIMES
    start = markers.counted(topic, partition, await offset_at(session, topic, partition, -2))
    if 0 <= result.offset < start:
        return {"error": "a deleted record"}
    seen = session.seen(result, "index", "timestamp_ms") | {"time": found_ms}
    return {"trimmed": seen} if is_search and start > 0 else seen


@action(
    lambda chance: {
        "topic": chance.topic(),
        "partition": chance.partition(),
        "offset": chance.usually(chance.randrange(5), -1, -1, -2, 1000),
        "version": chance.version(messages.DeleteRecordsRequest),
    }
)
async def delete_records(session, topic, offset, partition=0, version=None):
    markers = session.state(Markers)
    wanted = messages.TrimPartition(partition, markers.real(topic, partition, offset))
    request = messages.DeleteRecordsRequest(
        [messages.TrimTopic(session.name(topic), [wanted])], 30_000
    )
    result = (await session.call(request, version)).topics[0].partitions[0]
    result.start_offset = markers.counted(topic, partition, result.start_offset)
    return session.seen(result, "index")
