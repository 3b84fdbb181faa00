"""Feeds damaged requests to the codec: `python -m tests.broker.protocols.kafka.fuzz SECONDS`.

Whatever arrives, the codec may raise only the errors that its callers handle, and each batch that
it accepts must be readable by every kind of consumer.
"""

import gzip
import secrets
import sys
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import fields, is_dataclass
from random import Random
from types import NoneType
from typing import Annotated, get_args, get_origin, get_type_hints

import cramjam
import lz4.frame
import zstandard

from broker.api.refusal import Refusal
from broker.protocols.kafka.apis import APIS, Header, parse_request
from broker.protocols.kafka.codec import Fixed, Versions
from broker.protocols.kafka.configs import ProduceRules
from broker.protocols.kafka.inbound import check_header, check_records
from broker.protocols.kafka.outbound import batch_of
from broker.topic.fetching.fetcher import Fetched
from broker.topic.log.stored_entry import StoredEntry
from magnetar.entry import EntryView, Prefix, check, encode_prefix, kafka, select
from magnetar.entry.compression import XERIAL_MAGIC
from magnetar.errors import InvalidFrame
from tests.broker.protocols.pulsar.fuzz import damage
from tests.sim.kafka import wire


def xerial(content: bytes) -> bytes:
    blocks = [bytes(cramjam.snappy.compress_raw(one)) for one in (content[:9], content[9:])]
    return XERIAL_MAGIC + b"\0\0\0\1" * 2 + b"".join(len(x).to_bytes(4, "big") + x for x in blocks)


COMPRESSIONS = (
    (0, bytes),
    (1, lambda content: gzip.compress(content, mtime=0)),
    (2, cramjam.snappy.compress_raw),
    (2, xerial),
    (3, lz4.frame.compress),
    (4, zstandard.compress),
)
RECORDS = (
    (5, None, b"value", ()),
    (3, b"", b"", [(b"a", b"b")]),
    (wire.TIME_MS, b"\xff", None, [(b"a", b"1"), (b"a", b"\xfe"), (b"none", None)]),
    (1, b"k", bytes(200), [(b"magnetar.tag", b"red"), (b"magnetar.ordering_key", b"o")]),
)


def random_value(random: Random, kind, version: int):
    """Return a value of a message's type or a field's type."""
    if get_origin(kind) is Annotated:
        sizes = [one.format for one in get_args(kind)[1:] if isinstance(one, Fixed)]
        if not sizes:
            return random_value(random, get_args(kind)[0], version)
        return {"?": random.random() < 0.5, "16s": random.randbytes(16)}.get(
            sizes[0], random.randint(1, 99)
        )
    if is_dataclass(kind):
        hints = get_type_hints(kind, include_extras=True)
        ranges = {
            name: [x for x in getattr(hint, "__metadata__", ()) if isinstance(x, Versions)]
            for name, hint in hints.items()
        }
        return kind(
            **{
                one.name: random_value(random, hints[one.name], version)
                for one in fields(kind)
                if all(x.first <= version <= x.last for x in ranges[one.name])
            }
        )
    if NoneType in get_args(kind):
        return random_value(random, get_args(kind)[0], version)
    if get_origin(kind) is Sequence:
        return [
            random_value(random, get_args(kind)[0], version) for _ in range(random.randint(1, 2))
        ]
    return (
        "é" * random.choice((1, 70)) if kind is str else random.randbytes(random.choice((1, 200)))
    )


def _request(random: Random) -> None:
    api = random.choice([*APIS.values()])
    version = random.randint(api.min_version, api.max_version)
    frame = wire.request_frame(Header(api, version, 1), random_value(random, api.request, version))
    parse_request(damage(random, frame[4:], random.randint(0, 3)))


def _batch(random: Random) -> None:
    code, compress = random.choice(COMPRESSIONS)
    times = [random.choice((0, 0, 1)) for _ in range(3)]
    content = wire.batch(
        *random.choices(RECORDS, k=random.randint(1, 4)),
        compress=lambda raw: damage(
            random, bytes(compress(damage(random, raw, times[0]))), times[1]
        ),
        attributes=code,
    )
    head = damage(random, content[: kafka.HEADER.size], times[2]).ljust(kafka.HEADER.size)
    header = kafka.BatchHeader._make(kafka.HEADER.unpack_from(head))
    batch = memoryview(kafka.encode(header, content[kafka.HEADER.size :]))
    time_ms = random.choice((None, 9))
    checked = check_records(
        batch, check_header(batch), ProduceRules(has_append_times=bool(time_ms)), time_ms or 0
    )
    try:
        stored = checked.encode("p", None)[0]
        check(stored)
        EntryView(stored).verify_messages()
        for one in (stored, select(EntryView(stored), range(checked.records))):
            entry = StoredEntry(1, 1, 0, checked.records, 0, encode_prefix(Prefix(1, 1, 0)) + one)
            assert len(wire.values_in(b"".join(batch_of(Fetched(entry))))) == checked.records
    except InvalidFrame as error:
        raise AssertionError("an accepted batch is unreadable") from error


def run(seed: int, rounds: int = 200) -> Counter[str]:
    random, outcomes = Random(seed), Counter[str]()
    for _ in range(rounds):
        try:
            random.choice((_request, _batch))(random)
            outcomes["accepted"] += 1
        except InvalidFrame, Refusal:
            outcomes["refused"] += 1
    return outcomes


if __name__ == "__main__":
    end_s, total = time.monotonic() + float(sys.argv[1]), Counter[str]()
    while time.monotonic() < end_s:
        try:
            total += run(seed := secrets.randbits(32))
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    print(dict(total))
