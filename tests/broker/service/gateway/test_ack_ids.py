"""Ack ids pass between brokers of different releases, and a client can make up any."""

import pytest

from broker.api.checksummed_text import ChecksummedText
from broker.service.gateway.ack_ids import AckIds, LeaseHolder
from magnetar.errors import InvalidArgument
from magnetar.message import ReceivedEntry
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb

TOPIC = TopicName.parse("t")
CODEC = AckIds("cluster", TOPIC, "s")
HOLDER = LeaseHolder("né", 7)
RELEASED = [
    "AQAAAAIAAAAAAAAAHgAAAAAAAAAoAAAAAAAAAAAAAAAFAAABi8_laAAAAAAHbsOpD8jKVA",
    "AQAAAAIAAAAAAAAAHgAAAAAAAAAoAAAACQAAAAAAAAAFAAABi8_laAAAAAAHbsOpdaSxnw",
]
"""What release 0.6.0 gives for the messages 0 and 9 of `entry()`."""


def entry(entry_id: int = 40) -> ReceivedEntry:
    made = ReceivedEntry(TOPIC.full, 2, 30, entry_id, None, [0, 9], 0, 5)
    made.appended_ms = 1_700_000_000_000
    return made


def test_the_format_is_that_of_the_last_release():
    assert CODEC.encode(HOLDER, entry()) == RELEASED


def test_ids_are_merged_by_entry_and_lease_and_may_repeat():
    other = HOLDER._replace(lease_id=8)
    given = [*RELEASED, CODEC.encode(HOLDER, entry(41))[1], CODEC.encode(other, entry())[0]]

    found = CODEC.decode([*given, *RELEASED])

    def position(entry_id: int, bits: bytes) -> pb.Position:
        fields = {"batch_index": -1, "epoch": 5, "append_time_ms": 1_700_000_000_000}
        return pb.Position(ledger_id=30, entry_id=entry_id, batch_indexes=bits, **fields)

    assert found == {
        (2, HOLDER): [position(40, b"\x01\x02"), position(41, b"\x00\x02")],
        (2, other): [position(40, b"\x01")],
    }


@pytest.mark.parametrize("at", [0, 5, 13, 21, 33, 45, None])
def test_an_impossible_id_with_a_right_checksum_is_refused(at):
    text = ChecksummedText("cluster", TOPIC.full, "s")
    body = text.decode(RELEASED[0])
    wrong = text.encode(body[:10] if at is None else body[:at] + b"\xff" + body[at + 1 :])

    with pytest.raises(InvalidArgument, match=f"{wrong[:12]}.* is not an ack id"):
        CODEC.decode([wrong, RELEASED[1]])
