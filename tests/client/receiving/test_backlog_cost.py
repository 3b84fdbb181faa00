"""Guards the cost of receiving full batches by counting calls and page faults, without a clock."""

import platform
import subprocess
import sys
from types import FrameType

import pytest

from magnetar.entry import Codec, Prefix, encode_batch, encode_prefix
from magnetar.receiving.receive_queue import ReceiveQueue
from magnetar.wire.frames import Delivered

EQUAL = [bytes([number]) * 50 for number in range(200)]
UNEQUAL = [bytes([number]) * number for number in range(200)]

FILL_AND_EMPTY = """
import resource
from magnetar.entry import Prefix, encode_batch, encode_prefix
from magnetar.receiving.receive_queue import ReceiveQueue
from magnetar.wire.frames import Delivered

batch = encode_batch("p", 0, [bytes(1024)] * 128, publish_time_ms=1)
entry = encode_prefix(Prefix(1, 1, 0)) + batch
queue = ReceiveQueue("t", -1, holds=False)
for _ in range(3):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for number in range(32):
        queue.add(Delivered(1, number, bytearray(entry)))
    while queue.pop_many(500):
        pass
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def queue_of(payloads: list[bytes], codec: Codec = Codec.NONE, skip: bytes = b"") -> ReceiveQueue:
    batch = encode_batch("p", 0, payloads, publish_time_ms=1, codec=codec)
    queue = ReceiveQueue("t", -1)
    queue.add(Delivered(1, 0, encode_prefix(Prefix(1, 1, 0)) + batch, skip))
    return queue


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.LZ4])
@pytest.mark.parametrize("payloads", [EQUAL, UNEQUAL], ids=["equal", "unequal"])
def test_taking_a_message_and_its_data_is_one_python_call(
    payloads: list[bytes], codec: Codec
) -> None:
    queue, calls = queue_of(payloads, codec), 0
    queue_of(payloads, codec).pop_many(1)[0].data  # noqa: B018 (imports the codec)

    def count(_frame: FrameType, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event == "call"

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        found = [message.data for message in queue.pop_many(500)]
    finally:
        sys.setprofile(before)

    assert found == payloads and {type(data) for data in found} == {bytes}
    assert calls <= 1.4 * len(payloads)


def test_a_consumer_of_part_of_an_entry_copies_only_its_messages() -> None:
    messages = queue_of(UNEQUAL, skip=b"\xff").pop_many(500)

    assert [message.data for message in messages] == UNEQUAL[8:]
    assert messages[0].entry.payloads is None


@pytest.mark.extended
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc's allocator")
def test_a_refilled_queue_reuses_its_memory() -> None:
    faults = subprocess.check_output([sys.executable, "-c", FILL_AND_EMPTY], timeout=60)

    assert int(faults) < 200, "4 MiB of new pages are about 1,000 faults"
