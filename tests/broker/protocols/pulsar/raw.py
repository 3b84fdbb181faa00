"""A small asynchronous client that sends exactly the commands that a test names."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count

from broker.protocols.pulsar.frames import FrameReader, encode
from magnetar.entry import EntryView, pulsar
from tests.client.entry.pulsar_batches import framed, single

WAIT_S = 30
FAILOVER = 2


class Refused(Exception):
    def __init__(self, response) -> None:
        super().__init__(response.message)
        self.code = response.code


class RawClient:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self.writer = reader, writer
        self._frames = FrameReader()
        self._frames.max_frame_bytes = 1 << 30
        self.unread: deque[tuple] = deque()
        self._ids = count(1)
        self._is_connected = self._may_be_challenged = False
        self._failover_ids: set[int] = set()

    def send(self, name: str, batch: bytes = b"", **fields) -> None:
        self._may_be_challenged |= fields.get("features", {}).get("auth_refresh", False)
        if name == "subscribe" and fields.get("type") == FAILOVER:
            self._failover_ids.add(fields["consumer_id"])
        self.writer.write(encode(name, len(batch), **fields) + batch)

    def _check(self, name: str, body) -> None:
        """Assert that the protocol allows the broker to send this command now."""
        if name not in ("error", "pong"):
            assert (name == "connected") != self._is_connected, f"{name} does not fit the login"
            self._is_connected = True
        assert name != "auth_challenge" or self._may_be_challenged
        assert name != "active_changed" or body.consumer_id in self._failover_ids

    async def next(self, *names: str) -> tuple:
        """Return the first command with one of these names. Raises EOFError."""
        async with asyncio.timeout(WAIT_S):
            while True:
                for command in self.unread:
                    if command[0] in names:
                        self.unread.remove(command)
                        return command
                try:
                    received = await self._reader.read(1 << 20)
                except ConnectionError:
                    received = b""
                if not received:
                    raise EOFError
                for command in self._frames.feed(received):
                    self._check(*command[:2])
                    self.unread.append(command)

    async def expect(self, name: str):
        """Return the body of the next such command, or raise Refused for an error."""
        found, body, _ = await self.next(name, "error", "send_error")
        if found != name or (hasattr(body, "code") and body.HasField("code")):
            raise Refused(body)
        return body

    async def request(self, name: str, response: str = "success", **fields):
        self.send(name, request_id=next(self._ids), **fields)
        return await self.expect(response)

    async def log_in(self, **fields):
        self.send("connect", **{"client_version": "test", "protocol_version": 20, **fields})
        return await self.expect("connected")

    async def open_producer(self, topic: str, producer_id: int = 1, **fields):
        fields |= {"topic": topic, "producer_id": producer_id}
        return await self.request("open_producer", "producer_opened", **fields)

    def publish(self, value: bytes, sequence_id: int = 0, producer_id: int = 1, **fields) -> None:
        batch = framed(*single(value, sequence_id=sequence_id, **fields))
        self.send("send", batch, producer_id=producer_id, sequence_id=sequence_id)

    async def subscribe(self, topic: str, permits: int = 1_000, **fields) -> None:
        fields = {"subscription": "s", "consumer_id": 1, "initial_position": 1, **fields}
        await self.request("subscribe", topic=topic, **fields)
        self.send("flow", consumer_id=fields["consumer_id"], permits=permits)

    async def receive(self) -> tuple:
        """Return the next Deliver command, and the payloads of its batch."""
        _, body, batch = await self.next("deliver")
        metadata, payload = pulsar.split(batch)
        columns = pulsar.to_columns(metadata, payload, "", pulsar.count_of(metadata))
        return body, EntryView(columns).payloads()

    async def acknowledge(self, *message_ids, **fields) -> None:
        await self.request("ack", "ack_result", consumer_id=1, message_ids=message_ids, **fields)

    async def until_closed(self) -> None:
        try:
            await self.next()
        except EOFError:
            return


@asynccontextmanager
async def connected(address, log_in: bool = True, ssl=None, **fields) -> AsyncIterator[RawClient]:
    client = RawClient(*await asyncio.open_connection(address.host, address.port, ssl=ssl))
    try:
        if log_in:
            await client.log_in(**fields)
        yield client
    finally:
        client.writer.transport.abort()
