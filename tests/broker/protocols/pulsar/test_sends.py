"""The codec of sends and receipts agrees with protobuf, and a turn's checks with single ones."""

import struct

import pytest
from google.protobuf.message import DecodeError
from hypothesis import assume, given
from hypothesis import strategies as st

from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar import inbound
from broker.protocols.pulsar.frames import FrameReader, decode_send, encode, encode_receipt
from broker.protocols.pulsar.inbound import check_batch, check_batches
from magnetar.entry.pulsar_message_pb2 import Metadata
from magnetar.errors import InvalidArgument, InvalidFrame, NotSupported
from magnetar.varint import varint
from tests.broker.protocols.pulsar.raw import framed

numbers = st.sampled_from([0, 7, 14, 21, 28, 63, 64]).flatmap(
    lambda bits: st.sampled_from([(1 << bits) - 1, (1 << bits) % (1 << 64), (1 << bits) // 3])
)
SEND_FIELDS = st.fixed_dictionaries(
    {1: numbers, 2: numbers},
    optional={3: numbers, 4: numbers, 6: numbers, 7: st.integers(0, 1)},
)


def values_of(send: pb.Send) -> list[int]:
    return [getattr(send, field.name) for field in send.DESCRIPTOR.fields]


@given(SEND_FIELDS, st.lists(st.tuples(st.integers(2, 30), st.integers(0, 255)), max_size=1))
def test_a_send_is_read_as_protobuf_reads_it_also_if_damaged(fields, changes):
    body = b"".join(varint(tag << 3) + varint(value) for tag, value in sorted(fields.items()))
    command = bytearray(b"\x08\x06\x32" + varint(len(body)) + body)
    for at, value in changes:
        command[max(at % len(command), 2)] = value
    frame = struct.pack(">II", len(command) + 9, len(command)) + command + b"batch"

    try:
        expected = pb.Command.FromString(bytes(command))
    except DecodeError:
        with pytest.raises(InvalidFrame):
            [*FrameReader().feed(frame)]
    else:
        assume(expected.type == 6)  # otherwise the damage has made it another command
        [(name, ids, batch)] = FrameReader().feed(frame)
        send = expected.send
        assert (name, values_of(decode_send(ids)), batch) == ("send", values_of(send), b"batch")
        assert ids[0] == varint(send.producer_id)
        assert ids[-1] or not (send.transaction_low or send.transaction_high)


@given(numbers, numbers, numbers, numbers, numbers)
def test_a_receipt_has_the_bytes_of_protobuf(producer_id, first, last, ledger_id, entry_id):
    fields = {"producer_id": producer_id, "sequence_id": first, "highest_sequence_id": last}
    [(_, ids, _)] = FrameReader().feed(encode("send", 1, **fields) + b"b")

    message_id = {"ledger_id": ledger_id, "entry_id": entry_id}
    expected = encode("send_receipt", message_id=message_id, **fields)
    assert encode_receipt(ids, ledger_id, entry_id) == expected


def outcome(checked: inbound.Inbound | None) -> dict[str, object] | None:
    return checked and vars(checked)


def alone(batch: memoryview) -> inbound.Inbound | None:
    try:
        return check_batch(batch, lambda: 1)
    except InvalidArgument, NotSupported:
        return None


@pytest.mark.parametrize("field", [*Metadata.DESCRIPTOR.fields], ids=lambda field: field.name)
def test_no_field_of_one_batch_escapes_the_checks_of_its_turn(field):
    value = {field.TYPE_BYTES: b"x", field.TYPE_MESSAGE: {}, field.TYPE_BOOL: True}.get(
        field.type, 5
    )
    is_repeated = hasattr(getattr(Metadata(), field.name), "append")
    special = framed(Metadata(**{field.name: [value] if is_repeated else value}), bytes(100))
    plain = framed(Metadata(sequence_id=1), b"plain")
    batches = [*map(memoryview, [plain, special, plain[:-1], b"", plain, plain, plain])]

    together = check_batches(batches, lambda: 1)

    assert [*map(outcome, together)] == [outcome(alone(batch)) for batch in batches]


def test_a_batch_without_options_has_its_size_checked(monkeypatch):
    monkeypatch.setattr(inbound, "MAX_UNCOMPRESSED_BYTES", 10)
    batches = [memoryview(framed(Metadata(), bytes(size))) for size in (1, 10, 11, 1, 1)]

    refused = [one is None for one in check_batches(batches, lambda: 1)]

    assert refused == [False, False, True, False, False]
