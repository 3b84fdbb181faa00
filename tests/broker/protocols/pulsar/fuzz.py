"""Feeds damaged conversations to the codec: `python -m tests.broker.protocols.pulsar.fuzz SECONDS`.

Whatever arrives, the codec may raise only the errors that its callers handle, and whatever it has
accepted must reach a consumer or raise InvalidFrame.
"""

import secrets
import sys
import time
from collections import Counter
from random import Random

from crc32c import crc32c

from broker.api.requests import Delivery
from broker.protocols.pulsar.frames import FrameReader, encode
from broker.protocols.pulsar.inbound import check_batch
from broker.protocols.pulsar.message_ids import acknowledged_position, start_position
from broker.protocols.pulsar.outbound import batches_of
from magnetar.entry import EntryView, Prefix, check, encode_prefix, select
from magnetar.entry.chunks import chunk_of, join_chunks
from magnetar.errors import InvalidArgument, InvalidFrame, NotSupported
from tests.client.entry.pulsar_batches import batch, framed, single

FIELDS = (
    {},
    {"deliver_at_ms": 1 << 50},
    {"replicate_to": [b"east"]},
    {"encryption_keys": [b"key"]},
    {"chunks": 2, "chunk_index": 1, "chunked_message_id": b"id", "deliver_at_ms": 1 << 50},
    {"schema_version": bytes(8), "partition_key": b"\xff"},
)
OWN_FIELDS = (
    {},
    {"partition_key": b"k", "event_time_ms": 5, "sequence_id": 3},
    {"properties": [{"key": b"a", "value": b"\xfe"}], "null_value": True, "ordering_key": b"o"},
)


def damage(random: Random, original: bytes, times: int) -> bytes:
    content = bytearray(original)
    for _ in range(times):
        at = random.randrange(len(content) + 1)
        new = random.choice(
            (b"", b"\0", b"\x7f", b"\xff", b"\xff" * 9 + b"\1", random.randbytes(1))
        )
        content[at : at + random.choice((0, 1, 1, 1, 4))] = new
    return bytes(content)


def random_batch(random: Random) -> bytes:
    fields = {"compression": random.randrange(5), **random.choice(FIELDS)}
    messages = [
        (b"ab" * random.randrange(20), random.choice(OWN_FIELDS))
        for _ in range(random.randrange(5))
    ]
    sent = framed(*(batch(messages, **fields) if messages else single(b"one", **fields)))
    checked = damage(random, sent[6:], random.randrange(3))
    return sent[:2] + crc32c(checked).to_bytes(4, "big") + checked


def random_frame(random: Random) -> bytes:
    if random.random() < 0.8:
        sent = random_batch(random)
        return encode("send", len(sent), producer_id=1, sequence_id=2) + sent
    numbers = (0, 5, 1 << 41, (1 << 63) - 1, (1 << 64) - 1)
    message_id = {
        "ledger_id": random.choice(numbers),
        "entry_id": random.choice(numbers),
        "pending": [random.getrandbits(64) - (1 << 63) for _ in range(random.randrange(3))],
    }
    return encode("ack", consumer_id=1, message_ids=[message_id])


def pass_on(sent: memoryview, random: Random) -> str:
    try:
        stored = check_batch(sent, lambda: 1).encode("p", None)[0]
    except InvalidArgument, NotSupported:
        return "refused"
    count = check(stored).count
    view, chunk = EntryView(stored), chunk_of(stored)
    view.keys()
    skip = (random.getrandbits(count) & ~1).to_bytes(count // 8 + 1, "little")
    try:
        for one in (stored, select(view, range(view.count))):
            delivery = Delivery(1, 2, encode_prefix(Prefix(1, 1, 0)) + one, skip, 0, 0)
            assert batches_of(delivery, may_split=random.random() < 0.5, max_bytes=100)
        if chunk is not None:
            EntryView(join_chunks(view, chunk, {0: b"", chunk.number: view.payload(0)}))
    except InvalidFrame:
        return "unreadable"
    return "delivered"


def run_seed(seed: int) -> Counter[str]:
    random, reader, outcomes = Random(seed), FrameReader(), Counter[str]()
    stream = b"".join(random_frame(random) for _ in range(20))
    stream = damage(random, stream, random.randrange(3))
    cuts = sorted(random.randrange(len(stream)) for _ in range(5))
    for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        commands = []
        try:
            commands.extend(reader.feed(stream[start:end]))
        except InvalidFrame:
            outcomes["closed"] += 1
        for name, body, sent in commands:
            if name == "send":
                outcomes[pass_on(sent, random)] += 1
            for message_id in body.message_ids if name == "ack" else ():
                acknowledged_position(message_id)
                start_position(message_id)
        if outcomes["closed"]:
            break
    return outcomes


def main(seconds: float) -> None:
    first = seed = secrets.randbelow(1 << 40)
    outcomes, deadline_s = Counter[str](), time.monotonic() + seconds
    try:
        while time.monotonic() < deadline_s:
            outcomes += run_seed(seed)
            seed += 1
    finally:
        print(f"seeds {first} to {seed}: {dict(outcomes)}")


if __name__ == "__main__":
    main(float(sys.argv[1]))
