"""The client's side of Kafka's frames and batches, for the simulator and for raw clients."""

from collections.abc import Callable, Iterator, Sequence

from broker.protocols.kafka.apis import API_VERSIONS, APIS, REQUEST_HEADER, SIZE, Header
from broker.protocols.kafka.codec import KafkaReader, decode, encode
from broker.protocols.kafka.messages import records
from magnetar.entry import kafka
from magnetar.varint import varint

API_OF = {api.request: api for api in APIS.values()}
TIME_MS = 1_700_000_000_000


def header_for(request: object, version: int | None = None) -> Header:
    api = API_OF[type(request)]
    return Header(api, api.max_version if version is None else version, 7, "raw")


def request_frame(header: Header, request: object) -> bytes:
    name = header.client_id.encode()
    head = REQUEST_HEADER.pack(header.api.key, header.version, header.correlation_id, len(name))
    parts = [head, name, b"\0" * header.is_flexible]
    encode(request, header.version, header.is_flexible, parts)
    return SIZE.pack(sum(map(len, parts))) + b"".join(parts)


def parse_response(header: Header, frame: bytes):
    assert frame[:4] == SIZE.pack(header.correlation_id)
    reader = KafkaReader(frame, 4 + (header.is_flexible and header.api is not API_VERSIONS))
    response = decode(header.api.response, header.version, header.is_flexible, reader)
    assert reader.at == len(frame)
    return response


def zigzag(number: int) -> bytes:
    return varint(number << 1 ^ number >> 63)


def sized(value: bytes | None) -> bytes:
    return zigzag(-1) if value is None else zigzag(len(value)) + value


def batch(
    *messages: bytes | kafka.Record, compress: Callable[[bytes], bytes] = bytes, **fields: int
) -> bytes:
    """Encode values or whole records. `fields` replace those of the header."""
    whole = [(TIME_MS, None, one, ()) if isinstance(one, bytes) else one for one in messages]
    content = b"".join(
        sized(
            b"\0"
            + zigzag(time_ms - whole[0][0])
            + zigzag(index)
            + sized(key)
            + sized(value)
            + zigzag(len(headers))
            + b"".join(sized(part) for header in headers for part in header)
        )
        for index, (time_ms, key, value, headers) in enumerate(whole)
    )
    header = kafka.BatchHeader(
        last_offset_delta=len(whole) - 1,
        base_timestamp_ms=whole[0][0],
        max_timestamp_ms=max(one[0] for one in whole),
        records=len(whole),
    )
    return kafka.encode(header._replace(**fields), bytes(compress(content)))


def batches_in(content: bytes) -> Iterator[memoryview]:
    view = memoryview(content)
    while view:
        size = kafka.SIZE_FROM + SIZE.unpack_from(view, 8)[0]
        yield view[:size]
        view = view[size:]


def values_in(content: bytes) -> dict[int, bytes | None]:
    """Return the values of fetched batches without gaps, by offset."""
    found = {}
    for one in batches_in(content):
        if (header := kafka.header_of(one)).attributes & kafka.CONTROL:
            continue
        parsed = kafka.records_of(kafka.decompressed(one, header), header)
        found |= {offset: record[2] for offset, record in enumerate(parsed, header.base_offset)}
    return found


def produce(topic: str, content: bytes, index: int = 0, acks: int = -1) -> records.ProduceRequest:
    topics = [records.ProduceTopic(topic, [records.ProducePartition(index, content)])]
    return records.ProduceRequest(acks=acks, timeout_ms=30_000, topics=topics)


def fetch(
    topic: str,
    offsets: Sequence[int],
    wait_ms: int = 0,
    max_bytes: int = 1 << 20,
    min_bytes: int = 1,
    committed: bool = False,
) -> records.FetchRequest:
    wanted = [
        records.FetchPartition(index, offset=offset, max_bytes=max_bytes)
        for index, offset in enumerate(offsets)
    ]
    topics = [records.FetchTopic(topic, wanted)]
    return records.FetchRequest(-1, wait_ms, min_bytes, 1 << 30, int(committed), topics=topics)
