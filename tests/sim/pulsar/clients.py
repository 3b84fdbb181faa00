"""Clients that behave like Pulsar's: they resend what has no receipt, and join chunks strictly."""

from collections import deque
from typing import NamedTuple

from broker.api.requests import SubscriptionKind
from broker.protocols.pulsar.consumers import CUMULATIVE
from broker.protocols.pulsar.frames import FrameReader, encode
from magnetar.entry import EntryView, pulsar
from magnetar.errors import ConnectionFailed
from magnetar.runtime.network import Address
from tests.client.entry.pulsar_batches import batch, framed, single
from tests.sim.client_process import KEEPALIVE_S, Stream
from tests.sim.compaction.clients import Client
from tests.sim.log_owner import TOPIC
from tests.sim.pulsar.batch_parts import JAVA, awaited, shown
from tests.sim.pulsar.broker import PULSAR_PORT

CHUNKS = 3
WINDOW = 4


class Send(NamedTuple):
    """A batch or a chunk, and the messages that its receipt confirms."""

    content: bytes
    messages: list[bytes]


class Session:
    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._reader = FrameReader()
        self._unread: deque[tuple] = deque()

    async def connect(self, owner: Address, version: str = "simulated") -> None:
        await self._stream.open(Address(owner.host, PULSAR_PORT))
        self.send("connect", client_version=version, protocol_version=20)
        await self.expect("connected")

    def send(self, name: str, content: bytes = b"", **fields) -> None:
        self._stream.send(encode(name, len(content), **fields) + content)

    async def expect(self, wanted: str, after: tuple[str, ...] = ()) -> tuple:
        while not self._unread:
            self._unread.extend(self._reader.feed(await self._stream.receive(KEEPALIVE_S)))
        name, body, content = self._unread.popleft()
        if name in after:
            return await self.expect(wanted, after)
        if name != wanted:
            raise ConnectionFailed(f"expected {wanted}, got {name}")
        return body, content


class Producer(Client):
    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self.pending: deque[Send] = deque()
        self._next_id = self._numbering = 0

    async def work(self, owner: Address, stream: Stream) -> None:
        session, in_flight = Session(stream), 0
        if not self.pending and self.random.random() < 0.5:  # a new program with the same name
            self._next_id, self._numbering = 0, self._numbering + 1
        await session.connect(owner)
        session.send("open_producer", topic=TOPIC, producer_id=1, producer_name=self.name)
        await session.expect("producer_opened")
        while self.world.healed or self.random.random() > 0.05:
            await self.clock.sleep(self.random.uniform(0.0, 0.02))
            if in_flight == len(self.pending) and not self.world.enough_published():
                self.pending += self.random.choice((self._chunks, self._batches_by_key))()
            if in_flight < min(len(self.pending), WINDOW):
                session.send("send", self.pending[in_flight].content, producer_id=1)
                in_flight += 1
            if in_flight == WINDOW or (in_flight and self.random.random() < 0.5):
                await session.expect("send_receipt")
                self.reference.confirmed += self.pending.popleft().messages
                in_flight -= 1

    def _message(self, sequence_id: int) -> bytes:
        return f"{self.name}/{self._numbering}/{sequence_id}".encode()

    def _chunks(self) -> list[Send]:
        sequence_id, self._next_id = self._next_id, self._next_id + 1
        message = self._message(sequence_id)
        fields = {"sequence_id": sequence_id, "chunks": CHUNKS, "chunked_message_id": message}
        fields["publish_time_ms"] = 1 + self._numbering
        return [
            Send(
                framed(*single(b"part", chunk_index=index, **fields)),
                [message] if index == CHUNKS - 1 else [],
            )
            for index in range(CHUNKS)
        ]

    def _batches_by_key(self) -> list[Send]:
        first, self._next_id = self._next_id, self._next_id + self.random.randint(1, 5)
        by_key: dict[int, list[int]] = {}
        for sequence_id in range(first, self._next_id):
            by_key.setdefault(self.random.randrange(2), []).append(sequence_id)
        sends = []
        for ids in by_key.values():
            messages = [*map(self._message, ids)]
            fields = {"sequence_id": ids[0], "highest_sequence_id": ids[-1]}
            keyed = [(message, {"partition_key": message}) for message in messages]
            self.reference.batched.update(messages)
            sends.append(Send(framed(*batch(keyed, **fields)), messages))
        return sends


class Consumer(Client):
    """Acknowledges cumulatively, and forgets its unfinished messages whenever it reconnects."""

    async def work(self, owner: Address, stream: Stream) -> None:
        session, joined = Session(stream), dict[bytes, int]()
        await session.connect(owner)
        session.send("subscribe", topic=TOPIC, subscription="s", consumer_id=1, initial_position=1)
        await session.expect("success")
        session.send("flow", consumer_id=1, permits=10)
        while self.world.healed or self.random.random() > 0.05:
            body, content = await session.expect("deliver")
            metadata, payload = pulsar.split(content)
            session.send("flow", consumer_id=1, permits=metadata.messages)
            if metadata.chunks:
                message, index = metadata.chunked_message_id, metadata.chunk_index
                if index and joined.pop(message, 0) != index:
                    continue  # a chunk out of order discards its message
                joined[message] = index + 1
                if index < CHUNKS - 1:
                    continue
                self.reference.received.add(message)
            else:
                view = EntryView(pulsar.to_columns(metadata, payload, "", metadata.messages))
                self.reference.received.update(view.payloads())
            session.send("ack", consumer_id=1, type=CUMULATIVE, message_ids=[body.message_id])


class KeySharedConsumer(Client):
    """Acknowledges like Java's client, late, and also after it has reconnected (P4)."""

    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self._unsent: list[dict] = []

    async def work(self, owner: Address, stream: Stream) -> None:
        session = Session(stream)
        await session.connect(owner, JAVA)
        options = {"type": SubscriptionKind.KEY_SHARED, "initial_position": 1}
        session.send("subscribe", topic=TOPIC, subscription="keys", consumer_id=1, **options)
        await session.expect("success")
        session.send("flow", consumer_id=1, permits=10)
        while self.world.healed or self.random.random() > 0.1:
            if self._unsent:
                session.send("ack", consumer_id=1, message_ids=self._unsent)
                self._unsent = []
            body, content = await session.expect("deliver")
            await self.clock.sleep(self.random.uniform(0.0, 0.02))
            pending = awaited(body, content)
            session.send("flow", consumer_id=1, permits=pending.bit_count())
            entry = {"ledger_id": body.message_id.ledger_id, "entry_id": body.message_id.entry_id}
            for index, message in shown(body, content).items():
                self.reference.received_by_key.add(message)
                pending ^= 1 << index
                self._unsent.append({**entry, "pending": [pending] if pending else []})


class Follower(Client):
    """Keeps up with the log, awaits no acknowledgement, and sometimes seeks back (M25, M26)."""

    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self._seeks_left = 1

    async def work(self, owner: Address, stream: Stream) -> None:
        session = Session(stream)
        await session.connect(owner)
        session.send("subscribe", topic=TOPIC, subscription="f", consumer_id=1, initial_position=1)
        await session.expect("success")
        session.send("flow", consumer_id=1, permits=20)
        while self.world.healed or self.random.random() > 0.01:
            body, content = await session.expect("deliver")
            metadata, _ = pulsar.split(content)
            session.send("flow", consumer_id=1, permits=metadata.messages)
            if self.random.random() < 0.02:
                session.send("redeliver", consumer_id=1)
                continue
            if not metadata.chunks:
                self.reference.followed.update(shown(body, content).values())
            entry = {"ledger_id": body.message_id.ledger_id, "entry_id": body.message_id.entry_id}
            session.send("ack", consumer_id=1, message_ids=[entry])
            if self._seeks_left and not self.world.healed and self.random.random() < 0.02:
                self._seeks_left -= 1
                session.send("seek", consumer_id=1, request_id=2, time_ms=1)
                await session.expect("success", after=("deliver", "close_consumer"))
                self.reference.followed.clear()
                return
