"""Messages that are sent in chunks over Pulsar's protocol."""

import zlib
from random import Random

from tests.broker.protocols.pulsar.connecting import TOPIC
from tests.broker.protocols.pulsar.raw import connected
from tests.client.entry.pulsar_batches import framed, single
from tests.support.waiting import eventually

A, B = (Random(seed).randbytes(300) * 3 for seed in (1, 2))


async def send_chunks(node, order: str, topic: str = TOPIC) -> None:
    """Send compressed chunks of A and B, as in "a0 b0 a1", and for "x" a message in one piece."""
    async with connected(node.pulsar_address) as client:
        await client.open_producer(topic)
        for name in order.split():
            metadata, payload = single(b"x")
            if name != "x":
                whole, number = {"a": A, "b": B}[name[0]], int(name[1])
                fields = {
                    "chunks": 3,
                    "chunk_index": number,
                    "partition_key": name[0].encode(),
                    "chunked_message_id": name[0].encode(),
                }
                metadata, _ = single(whole, compression=2, properties=[{"key": b"p"}], **fields)
                payload = zlib.compress(whole)[number * 120 :][: 120 if number < 2 else None]
            client.send("send", framed(metadata, payload), producer_id=1)
            await client.expect("send_receipt")


async def until_no_backlog(sdk) -> None:
    async def is_empty():
        return not (await sdk.admin.subscriptions.stats(TOPIC, "s")).backlog_messages

    await eventually(is_empty)
