"""Parses the batches of a response, with every compression."""

from kafka.record.default_records import DefaultRecordBatch
from kafka.record.util import calc_crc32c

from magnetar.entry import kafka
from tests.sim.kafka import wire


def whole_batches(content) -> list[memoryview]:
    """Return the batches of a response, of which Kafka may have cut off the last."""
    found, view = [], memoryview(content or b"")
    while len(view) >= kafka.HEADER.size:
        batch = next(wire.batches_in(view))
        if len(batch) < kafka.SIZE_FROM + int.from_bytes(batch[8:12], "big"):
            break
        found.append(batch)
        view = view[len(batch) :]
    return found


def records_in(batch: memoryview) -> list:
    """Parse a batch with kafka-python, which allows the gaps that compaction leaves."""
    header = kafka.header_of(batch)
    assert calc_crc32c(bytes(batch[kafka.CHECKED_FROM :])) == header.checksum
    plain = header._replace(attributes=header.attributes & ~kafka.COMPRESSION)
    return [*DefaultRecordBatch(kafka.encode(plain, kafka.decompressed(batch, header)))]
