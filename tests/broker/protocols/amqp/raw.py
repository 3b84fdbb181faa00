"""An asynchronous client with one channel, built on the handler's own codec."""

import asyncio
from collections import deque
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from broker.features.queues.routing.message import Message, parse_properties, properties_of
from broker.features.queues.routing.table import encode_table
from broker.protocols.amqp import methods
from broker.protocols.amqp.methods import Method

WAIT_S = 60
FRAME_BYTES = 131_072
ANNOUNCED = "authentication_failure_close", "connection.blocked", "consumer_cancel_notify"
CAPABILITIES = {"capabilities": dict.fromkeys(ANNOUNCED, True)}


class Closed(Exception):
    """The broker has closed the channel or the connection. The text begins with the reply code."""


class Delivery(NamedTuple):
    tag: int
    is_redelivered: bool
    message: Message

    @property
    def body(self) -> bytes:
        return self.message.body


class Referee:
    """Checks that each method from the broker is allowed in the state of its channel."""

    def __init__(self) -> None:
        self._channels: set[int] = set()
        self._last: Method | None = None

    def check(self, channel: int, method: Method) -> None:
        last, self._last = self._last, method
        assert (last is None) == (method is Method.CONNECTION_START), method
        assert last is not Method.CONNECTION_CLOSE_OK, method
        assert last is not Method.CONNECTION_CLOSE or method is Method.CONNECTION_CLOSE_OK, method
        assert method.name.startswith("CONNECTION") == (channel == 0), method
        if method is Method.CHANNEL_OPEN_OK:
            self._channels.add(channel)
        if channel and method is not Method.CHANNEL_CLOSE_OK:
            assert channel in self._channels, f"{method.name} on a closed channel"
        if method in (Method.CHANNEL_CLOSE, Method.CHANNEL_CLOSE_OK):
            self._channels.discard(channel)


class Raw:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.deliveries: deque[Delivery] = deque()
        self.notices: list[Method] = []
        self.published = self.answered = 0
        self.answered_early: set[int] = set()
        self.refused: list[int] = []
        self._referee = Referee()

    def send(self, method: Method, *values) -> None:
        channel = method.ids[0] != Method.CONNECTION_OPEN.ids[0]
        self.writer.write(methods.method_frame(channel, method, *values))

    async def _frame(self) -> tuple[int, bytes]:
        kind, channel, size = methods.FRAME_HEADER.unpack(await self.reader.readexactly(7))
        assert size + 8 <= FRAME_BYTES
        payload = (await self.reader.readexactly(size + 1))[:-1]
        if kind == methods.METHOD:
            self._referee.check(channel, methods.decode_method(payload)[0])
        return kind, payload

    async def read_to_end(self) -> None:
        """Check the frames until the broker closes the socket, and respond to none."""
        with suppress(asyncio.IncompleteReadError):
            while True:
                await self._frame()

    async def _message(self, exchange: str, key: str) -> Message:
        size, properties = methods.decode_content_header((await self._frame())[1])
        body = b""
        while len(body) < size:
            body += (await self._frame())[1]
        return Message(exchange, key, parse_properties(properties), body)

    async def read(self) -> list | Delivery | None:
        """Read a method. Return its values if it responds to a request."""
        async with asyncio.timeout(WAIT_S):
            while (found := await self._frame())[0] == methods.HEARTBEAT:
                pass
            method, values = methods.decode_method(found[1])
            match method:
                case Method.CHANNEL_CLOSE | Method.CONNECTION_CLOSE:
                    self.send(Method[f"{method.name}_OK"])
                    raise Closed(f"{values[0]} {values[1]}")
                case Method.BASIC_DELIVER:
                    self.deliveries.append(Delivery(*values[1:3], await self._message(*values[3:])))
                case Method.BASIC_GET_OK:
                    return Delivery(*values[:2], await self._message(*values[2:4]))
                case Method.BASIC_ACK | Method.BASIC_NACK:
                    self._answered(values[0], values[1], method)
                case Method.BASIC_RETURN:
                    self.notices.append(method)
                    await self._message(*values[2:])
                case Method.BASIC_CANCEL | Method.CONNECTION_BLOCKED | Method.CONNECTION_UNBLOCKED:
                    self.notices.append(method)
                case _:
                    return values
        return None

    def _answered(self, tag: int, is_multiple: bool, method: Method) -> None:
        early = self.answered_early
        assert tag > self.answered and tag not in early
        tags = [
            x for x in range(self.answered + 1 if is_multiple else tag, tag + 1) if x not in early
        ]
        if method is Method.BASIC_NACK:
            self.refused += tags
        early.update(tags)
        while self.answered + 1 in early:
            self.answered += 1
            early.remove(self.answered)

    async def response(self):
        while (found := await self.read()) is None:
            pass
        return found

    async def call(self, method: Method, *values):
        self.send(method, *values)
        return await self.response()

    async def until(self, condition) -> None:
        while not condition():
            assert await self.read() is None

    async def open(self, user: str, password: str, host: str, heartbeat_s: int = 0) -> None:
        self.writer.write(methods.PROTOCOL_HEADER)
        await self.response()
        login = encode_table(CAPABILITIES), "PLAIN", f"\0{user}\0{password}".encode(), "en_US"
        await self.call(Method.CONNECTION_START_OK, *login)
        self.send(Method.CONNECTION_TUNE_OK, 0, FRAME_BYTES, heartbeat_s)
        await self.call(Method.CONNECTION_OPEN, host, "", False)
        await self.open_channel()

    async def open_channel(self) -> None:
        await self.call(Method.CHANNEL_OPEN, "")
        await self.call(Method.CONFIRM_SELECT, False)
        self.published = self.answered = 0
        self.answered_early.clear()

    async def declare(self, name: str, *, exclusive=False, auto_delete=False, **arguments) -> str:
        """Declare a durable queue. The argument `max_length` becomes `x-max-length`."""
        table = encode_table({f"x-{x.replace('_', '-')}": y for x, y in arguments.items()})
        flags = False, True, exclusive, auto_delete, False
        return (await self.call(Method.QUEUE_DECLARE, 0, name, *flags, table))[0]

    async def count(self, name: str) -> int:
        return (await self.call(Method.QUEUE_DECLARE, 0, name, True, *[False] * 4, b""))[1]

    async def delete(self, name: str) -> int:
        return (await self.call(Method.QUEUE_DELETE, 0, name, False, False, False))[0]

    async def exchange(self, name: str, kind: str = "fanout", **arguments) -> None:
        flags = False, True, False, False, False
        await self.call(Method.EXCHANGE_DECLARE, 0, name, kind, *flags, encode_table(arguments))

    async def bind(self, queue: str, exchange: str, key: str = "") -> None:
        await self.call(Method.QUEUE_BIND, 0, queue, exchange, key, False, b"")

    def start_publishing(self, key: str, *bodies: bytes, exchange="", headers=None, **more) -> None:
        properties, frames = properties_of(headers or {}, **more), []
        method = methods.method_frame(1, Method.BASIC_PUBLISH, 0, exchange, key, True, False)
        for body in bodies:
            message = Message(exchange, key, properties, body)
            frames += method, *methods.content_frames(1, message, FRAME_BYTES)
        self.writer.write(b"".join(frames))
        self.published += len(bodies)

    async def confirmed(self) -> list[int]:
        """Wait for the confirms of all publishes, and return the tags of the refused ones."""
        await self.until(lambda: self.answered == self.published)
        refused, self.refused = self.refused, []
        return sorted(refused)

    async def publish(self, key: str, *bodies: bytes, **options) -> None:
        self.start_publishing(key, *bodies, **options)
        assert not await self.confirmed()

    async def consume(self, queue: str, prefetch: int = 0, *, no_ack=False) -> str:
        await self.call(Method.BASIC_QOS, 0, prefetch, False)
        flags = False, no_ack, False, False
        return (await self.call(Method.BASIC_CONSUME, 0, queue, "", *flags, b""))[0]

    async def receive(self, count: int = 1) -> list[Delivery]:
        await self.until(lambda: len(self.deliveries) >= count)
        return [self.deliveries.popleft() for _ in range(count)]

    async def bodies(self, count: int = 1) -> list[bytes]:
        return [one.body for one in await self.receive(count)]

    async def get(self, queue: str, *, no_ack=True) -> Delivery | None:
        found = await self.call(Method.BASIC_GET, 0, queue, no_ack)
        return found if isinstance(found, Delivery) else None

    async def drained(self, queue: str) -> list[bytes]:
        return [(await self.get(queue)).body for _ in range(await self.count(queue))]

    async def close(self) -> None:
        await self.call(Method.CONNECTION_CLOSE, 200, "", 0, 0)


@asynccontextmanager
async def connected(address, user="guest", password="guest", host="/", **options):
    """Yield an open client. At the end, its socket is closed without a word."""
    reader, writer = await asyncio.open_connection(address.host, address.port)
    try:
        await (raw := Raw(reader, writer)).open(user, password, host, **options)
        yield raw
    finally:
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()
