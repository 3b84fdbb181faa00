"""Properties of the codec, from seeds."""

from base64 import b64encode
from collections import Counter
from random import Random

import pytest

from broker.api.requests import Delivery, MessagePosition
from broker.protocols.pulsar.commands_pb2 import MessageId
from broker.protocols.pulsar.frames import FrameReader, decode_send, encode
from broker.protocols.pulsar.inbound import check_batch
from broker.protocols.pulsar.message_ids import acknowledged_position, words_of
from broker.protocols.pulsar.outbound import PartForm, batches_of
from broker.topic.publishing.unordered_ids import UnorderedIds
from broker.topic.state.deduplication import ProducerState
from magnetar.entry import Columns, EntryView, Prefix, encode_batch, encode_prefix
from tests.broker.protocols.pulsar.fuzz import run_seed
from tests.client.entry.pulsar_batches import batch

SEEDS = range(20)


@pytest.mark.extended
def test_damaged_conversations_raise_only_expected_errors():
    outcomes = sum(map(run_seed, range(300)), Counter())

    assert set(outcomes) == {"closed", "refused", "unreadable", "delivered"}


@pytest.mark.parametrize("seed", SEEDS)
def test_frames_do_not_depend_on_how_the_bytes_arrive(seed):
    random, reader, found = Random(seed), FrameReader(), []
    sent = [(number, random.randbytes(random.randrange(300))) for number in range(30)]
    stream = b"".join(encode("send", len(one), sequence_id=n) + one for n, one in sent)
    while stream:
        size = random.choice((1, 3, 8, 200, 2_000))
        commands = reader.feed(stream[:size])
        found += [(decode_send(ids).sequence_id, bytes(one)) for _, ids, one in commands]
        stream = stream[size:]

    assert found == sent


def fields(view: EntryView, index: int) -> tuple:
    return (
        view.payload(index),
        view.partition_key(index),
        view.ordering_key(index),
        view.properties(index),
        view.event_time_ms(index),
        view.origin(index),
    )


@pytest.mark.parametrize("may_split", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_consumer_gets_and_acknowledges_exactly_its_part_of_an_entry(seed, may_split):
    random = Random(seed)
    count = random.choice((1, 2, 64, 65, 130))

    def column(*values):
        return [random.choice(values) for _ in range(count)] if random.random() < 0.5 else None

    columns = Columns(
        partition_keys=column(None, "", "ké"),
        ordering_keys=column(None, "o"),
        properties=column(None, {"a": "b", "ü": ""}),
        event_times_ms=column(0, 9),
    )
    payloads = [random.randbytes(random.randrange(9)) for _ in range(count)]
    stored = encode_batch("p", 7, payloads, publish_time_ms=5, columns=columns)
    wanted = random.choice(((1 << count) - 1, random.getrandbits(count) | 1))
    skip = (~wanted & ((1 << count) - 1)).to_bytes(17, "little")
    delivery = Delivery(3, 4, encode_prefix(Prefix(1, 1, 0)) + stored, skip, 0, 0)

    received, acknowledged = [], 0
    form = random.choice((PartForm.BITMAP, PartForm.SINGLES))
    for one in batches_of(
        delivery, form=form, may_split=may_split, max_bytes=random.choice((50, 1 << 20))
    ):
        view = EntryView(check_batch(memoryview(one.batch), lambda: 0).encode("p", None)[0])
        own = one.pending or (1 << view.count) - 1
        received += [fields(view, index) for index in range(view.count) if own >> index & 1]
        left = words_of(~own & ((1 << view.count) - 1))
        position = acknowledged_position(
            MessageId(ledger_id=3, entry_id=one.entry_id, pending=left)
        )
        assert (position.ledger_id, position.entry_id) == (3, 4)
        acknowledged |= position.mask_of(count)

    original = EntryView(stored)
    assert received == [fields(original, index) for index in range(count) if wanted >> index & 1]
    assert acknowledged == wanted


def test_a_part_of_an_encrypted_batch_does_not_select_its_offset():
    assert [MessagePosition(1, 2, batch_mask=~left).mask_of(1) for left in (0b110, 0b1, 0)] == [
        0,
        0,
        1,
    ]


def test_an_encrypted_batch_that_a_site_has_stored_in_version_1_keeps_its_metadata():
    metadata, payload = batch([(b"a", {}), (b"b", {})], encryption_keys=[b"key"])
    properties = {"magnetar.envelope": b64encode(b"\1" + metadata.SerializeToString()).decode()}
    stored = encode_batch(
        "p", 0, [payload], publish_time_ms=1, columns=Columns(properties=[properties]), derived=True
    )
    entry = encode_prefix(Prefix(1, 1, 0)) + stored

    [one] = batches_of(Delivery(1, 2, entry, b"", 0, 0), may_split=False, max_bytes=1 << 20)

    checked = check_batch(memoryview(one.batch), lambda: 0)
    assert (checked.metadata, checked.payload) == (metadata, payload)


@pytest.mark.parametrize("seed", SEEDS)
def test_no_new_batch_is_taken_for_a_duplicate_however_the_ids_interleave(seed):
    random, source, ids = Random(seed), ProducerState("p", automatic=False), UnorderedIds(-1)
    for first in range(0, 400, 20):
        by_key = {}
        for number in range(first, first + 20):
            by_key.setdefault(random.randrange(8), []).append(number)
        for numbers in random.sample([*by_key.values()], len(by_key)):
            highest = numbers[-1] if seed % 2 else numbers[0]  # not every client sends it
            found = ids.range_of(source, numbers[0], highest, len(numbers))
            if found is not None:
                assert found[0] > source.last_pushed
                source.last_pushed = found[1]
                source.in_flight.clear()
                source.store(*found, 1, 1, keep=3)
                assert ids.range_of(source, numbers[0], highest, len(numbers)) == (highest,) * 2
