"""How the copies of several entries share batches."""

from dataclasses import replace

import pytest

from broker.topic.forwarding.copies import Copies
from magnetar.dead_letter import DeadLetter
from magnetar.message_id import MessageId
from tenants.policies import TopicPolicies
from tests.broker.dead_lettering import DeadLetterSource, dead_letters
from tests.broker.world import QUEUE_LIMITS, Publisher, world
from tests.support.waiting import eventually

COUNT = 12
COLUMNS = [
    {},
    {"partition_keys": [f"k{index}" for index in range(COUNT)]},
    {"tags": ["t"] * COUNT, "properties": [{"n": "x" * index} for index in range(COUNT)]},
    {"partition_keys": ["k"] * COUNT, "event_times_ms": [*range(1, COUNT + 1)]},
    {},
]
MASK = 0b1111_0110_1101


async def give_up_all(node) -> list[tuple]:
    """Dead-letter `MASK` of an entry for each of `COLUMNS`, and return what should arrive."""
    publisher, expected = await Publisher.open(node, "p"), []
    for number, columns in enumerate(COLUMNS):
        payloads = [b"%d.%d" % (number, index) for index in range(COUNT)]
        publisher.session.publish(publisher.batch(*payloads, **columns))
    await eventually(lambda: len(publisher.receipts) == len(COLUMNS))
    source = await DeadLetterSource.open(node)
    for number, (stored, columns) in enumerate(zip(publisher.receipts, COLUMNS, strict=True)):
        await source.give(stored.ledger_id, stored.entry_id, MASK)
        expected += [
            (
                b"%d.%d" % (number, index),
                str(MessageId(-1, stored.ledger_id, stored.entry_id, index)),
                columns.get("partition_keys", [None] * COUNT)[index],
                columns.get("tags", [None] * COUNT)[index],
                columns.get("event_times_ms", [0] * COUNT)[index],
                columns.get("properties", [{}] * COUNT)[index].get("n"),
            )
            for index in range(COUNT)
            if MASK >> index & 1
        ]
    await source.wait_done(len(COLUMNS))
    return expected


@pytest.mark.parametrize(
    ("max_messages", "max_bytes"), [(1_000, 1 << 20), (7, 1 << 20), (1_000, 9_000), (1_000, 1_500)]
)
async def test_each_copy_has_its_own_values_wherever_a_batch_ends(
    monkeypatch, max_messages, max_bytes
):
    # With so low an estimate, a batch of several entries becomes too large, and is cut.
    monkeypatch.setattr("broker.topic.forwarding.dead_letters.LETTER_BYTES", 0)
    async with world() as made:
        node = await made.broker(
            policies=TopicPolicies(max_message_size_bytes=max_bytes),
            queue_limits=replace(QUEUE_LIMITS, max_batch_messages=max_messages),
        )
        expected = await give_up_all(node)
        letters = await dead_letters(node)

    assert max(view.count for view, _ in letters) <= max_messages
    assert expected == [
        (
            view.payload(index),
            DeadLetter.of(view.properties(index)).message_id,
            view.partition_key(index),
            view.tag(index),
            view.event_time_ms(index),
            view.properties(index).get("n"),
        )
        for view, index in letters
    ]


async def test_the_messages_of_an_entry_are_copied_together(monkeypatch):
    add, calls = Copies.add, []
    monkeypatch.setattr(Copies, "add", lambda *given: calls.append(given) or add(*given))
    async with world() as made:
        await give_up_all(await made.broker())

    assert len(calls) == len(COLUMNS)
