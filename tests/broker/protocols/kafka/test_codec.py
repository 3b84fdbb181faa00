"""The codec agrees with an independent one, and refuses what is malformed."""

from contextlib import suppress
from dataclasses import fields, is_dataclass
from io import BytesIO
from random import Random

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st
from kafka.partitioner import murmur2 as their_murmur2
from kio.index import load_request_schema, load_response_schema
from kio.serial import entity_reader, entity_writer

from broker.protocols.kafka import produce_codec
from broker.protocols.kafka.apis import APIS, Header, parse_request
from broker.protocols.kafka.codec import MAX_ITEMS, KafkaReader, decode, encode
from broker.protocols.kafka.configs import ProduceRules
from broker.protocols.kafka.inbound import check_header, check_records
from broker.protocols.kafka.messages import records
from broker.protocols.kafka.messages.cluster import MetadataRequest, WantedTopic
from magnetar.entry import MAX_UNCOMPRESSED_BYTES, kafka
from magnetar.errors import InvalidFrame, MessageTooLarge
from magnetar.sending.kafka_hashes import murmur2
from tests.broker.protocols.kafka import fuzz
from tests.sim.kafka import wire


def encoded(message: object, version: int, flexible: bool) -> bytes:
    encode(message, version, flexible, parts := [])
    return b"".join(parts)


def without_errors(message):
    """Clear the error codes, of which kio accepts only the known ones."""
    for one in fields(message) if is_dataclass(message) else ():
        value = getattr(message, one.name)
        if one.name == "error":
            message.error = 0
        for item in value if isinstance(value, list) else ():
            without_errors(item)
    return message


@pytest.mark.parametrize("api", APIS.values(), ids=lambda api: api.request.__name__)
@pytest.mark.extended
def test_kio_reads_and_rebuilds_each_version_of_each_message(api):
    first = 3 if api.key == 0 else api.min_version  # Kafka 4 has removed the older ones
    for version in range(first, api.max_version + 1):
        flexible = version >= api.flexible_from
        for kind, load in (
            (api.request, load_request_schema),
            (api.response, load_response_schema),
        ):
            message = without_errors(fuzz.random_value(Random(version), kind, version))
            ours, schema = encoded(message, version, flexible), load(api.key, version)

            theirs, size_bytes = entity_reader(schema)(ours, 0)
            entity_writer(schema)(rebuilt := BytesIO(), theirs)

            assert (size_bytes, rebuilt.getvalue()) == (len(ours), ours), (kind, version)
            assert decode(kind, version, flexible, KafkaReader(ours)) == message


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(5))
def test_damaged_requests_and_batches_are_refused_or_readable(seed):
    assert min(fuzz.run(seed)[outcome] for outcome in ("accepted", "refused")) > 20


@pytest.mark.parametrize("transactional_id", [None, "", "größe", "x" * 126, "x" * 127])
@pytest.mark.parametrize("name", ["", "t" * 126, "t" * 127])
def test_a_produce_request_is_decoded_as_by_the_codec(transactional_id, name):
    parts = [records.ProducePartition(size, b"r" * size) for size in (130, 0, 5)]
    topics = [records.ProduceTopic(name, parts), records.ProduceTopic("u", parts[1:])]
    request = records.ProduceRequest(transactional_id, -1, 500, topics)
    whole = encoded(request, produce_codec.VERSION, True)
    has_short_names = max(len(name), len(transactional_id or "")) < 127
    assert produce_codec.decode_request(whole, 0) == (request if has_short_names else None)

    for at in range(len(whole)):
        changed = [whole[:at] + bytes([byte]) + whole[at + 1 :] for byte in (0, 1, 2, 3, 0x80)]
        for damaged in (whole[:at], *changed):
            found = None
            with suppress(InvalidFrame):
                found = produce_codec.decode_request(damaged, 0)
            if found is not None:
                assert found == decode(
                    type(request), produce_codec.VERSION, True, KafkaReader(damaged)
                )


@pytest.mark.parametrize(
    ("name", "more", "copies", "is_fast"),
    [
        ("größe", {}, (1, 1), True),
        ("t" * 126, {}, (1, 1), True),
        ("t" * 127, {}, (1, 1), True),
        ("t", {"message": ""}, (1, 1), False),
        ("t", {"record_errors": [records.RecordError()]}, (1, 1), False),
        *[("t", {}, copies, True) for copies in ((0, 1), (1, 0), (2, 1), (1, 200))],
    ],
)
def test_a_produce_response_is_encoded_as_by_the_codec(name, more, copies, is_fast):
    partitions = [records.ProducedPartition(1, 2, 3, 4, 5, **more)] * copies[1]
    response = records.ProduceResponse([records.ProducedTopic(name, partitions)] * copies[0], 6)

    expected = encoded(response, produce_codec.VERSION, True) if is_fast else None
    assert produce_codec.encode_response(response) == expected


def test_unknown_tagged_fields_are_skipped():
    request = MetadataRequest([WantedTopic(name="t")])
    frame = wire.request_frame(wire.header_for(request), request)[4:]

    assert parse_request(frame[:-1] + b"\1\x63\3abc")[1] == request


@pytest.mark.parametrize("count", [0x7FFF_FFFF, MAX_ITEMS + 1])
def test_an_array_that_is_too_long_is_refused_before_its_items_are_read(count):
    start = wire.request_frame(Header(APIS[3], 1, 1), MetadataRequest([]))[4:-4]

    with pytest.raises(InvalidFrame, match="an array claims"):
        parse_request(start + count.to_bytes(4, "big") + bytes(2 * MAX_ITEMS + 2))


@pytest.mark.extended
@pytest.mark.parametrize(("code", "compress"), fuzz.COMPRESSIONS[1:])
def test_a_batch_that_decompresses_to_too_much_is_refused(code, compress):
    large = memoryview(
        wire.batch(bytes(MAX_UNCOMPRESSED_BYTES), compress=compress, attributes=code)
    )

    with pytest.raises(MessageTooLarge, match="more than 67,108,864 bytes"):
        check_records(large, check_header(large), ProduceRules(), 0)


def test_zstandard_frames_without_a_size_are_read():
    compress = zstandard.ZstdCompressor(write_content_size=False).compress

    assert wire.values_in(wire.batch(b"a" * 3_000_000, compress=compress, attributes=4))


def test_murmur2_is_that_of_kafka_python():
    for key in ("", "a", "ab", "abc", "abcd", "größe", *(f"key-{n}" * n for n in range(40))):
        assert murmur2(key) == their_murmur2(key.encode()) & 0x7FFF_FFFF


sizes = st.sampled_from([0, 1, 63, 64, 200, 8_192]).map(bytes)
RECORD = st.tuples(
    st.sampled_from([0, 1, 63, 64, -1, -70, 10**6]).map(wire.TIME_MS.__add__),
    st.none() | sizes,
    st.none() | sizes,
    st.lists(st.tuples(st.just(b"name"), st.none() | sizes), max_size=2),
)


@pytest.mark.extended
@given(st.lists(RECORD, min_size=1, max_size=3), st.sampled_from([1, 40]), st.data())
def test_the_quick_check_agrees_with_parsing_also_for_damaged_records(records, repeats, data):
    whole = memoryview(wire.batch(*records * repeats))
    header, content = kafka.header_of(whole), bytearray(whole[kafka.HEADER.size :])
    changes = st.tuples(st.integers(0, min(len(content) - 1, 12)), st.integers(0, 255))
    for at, value in data.draw(st.lists(changes, max_size=2)):
        content[at] = value

    try:
        parsed = kafka.records_of(bytes(content), header)
    except InvalidFrame:
        with pytest.raises(InvalidFrame):
            kafka.summary_of(bytes(content), header)
    else:
        expected = max(one[0] for one in parsed), None not in [one[1] for one in parsed]
        assert kafka.summary_of(bytes(content), header) == expected
