"""Publishing with the SDK."""

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from bench.features.trial import KB, MB, WAIT_S, Row, Setup, Trial, body
from magnetar import Client, CompressionType, Message, PartitionedProducer, Producer, sync
from magnetar.schema import AvroSchema, JsonSchema

SENDS_PER_YIELD: Final = 500
SENDS_PER_FLUSH: Final = 5_000
Arguments = Callable[[int], dict[str, Any]]
"""Returns the keyword arguments of `send` for the message with this number."""


@dataclass
class Order:
    id: int
    customer: str
    price: float
    note: str


_NOTE: Final = body(0, 960).decode()
_TYPES: Final = {"id": "long", "customer": "string", "price": "double", "note": "string"}
_FIELDS: Final = [{"name": name, "type": kind} for name, kind in _TYPES.items()]
AVRO: Final = AvroSchema(Order, {"type": "record", "name": "Order", "fields": _FIELDS})
JSON: Final = JsonSchema(Order)


def order(number: int) -> Order:
    return Order(number, "ada", 1.5, _NOTE)


def bare(_number: int) -> dict[str, Any]:
    return {}


def keyed(number: int) -> dict[str, Any]:
    return {"partition_key": f"key-{number % 1_000}"}


def described(number: int) -> dict[str, Any]:
    return {"properties": {"price": str(number % 1_000), "region": "eu"}, "tag": f"t{number % 10}"}


async def send_all(
    producer: Producer | PartitionedProducer,
    numbers: Iterable[int],
    each: Arguments = bare,
    value: Callable[[int], object] = body,
) -> None:
    for number in numbers:
        producer.send(value(number), **each(number))
        if (number + 1) % SENDS_PER_YIELD == 0:
            await asyncio.sleep(0)
            await (producer.ready() if (number + 1) % SENDS_PER_FLUSH else producer.flush())
    await producer.flush()


async def fill(
    client: Client,
    topic: str,
    count: int,
    each: Arguments = bare,
    value: Callable[[int], object] = body,
    **options: Any,
) -> None:
    async with await client.create_producer(topic, **options) as producer:
        await send_all(producer, range(count), each, value)


def store(trial: Trial, count: int, each: Arguments = bare, **options: Any) -> None:
    """Fill the trial's topic, for a row that has no event loop."""

    async def run() -> None:
        async with trial.client() as client:
            await fill(client, trial.topic, count, each, **options)

    asyncio.run(run())


def in_threads(count: int, work: Callable[[], None]) -> None:
    with ThreadPoolExecutor(count) as pool:
        for running in [pool.submit(work) for _ in range(count)]:
            running.result()


async def stream(
    trial: Trial,
    each: Arguments = bare,
    value: Callable[[int], object] = body,
    partitions: int = 0,
    **options: Any,
) -> None:
    async with trial.client() as client:
        if partitions:
            await client.admin.topics.create(trial.topic, partitions=partitions)
        producer = await client.create_producer(trial.topic, **options)
        await producer.send(value(0))
        with trial.timed():
            await send_all(producer, trial.numbers(), each, value)


async def awaiting(trial: Trial, tasks: int = 1, size_bytes: int = KB) -> None:
    async def work() -> None:
        for _ in trial.numbers():
            await producer.send(payload)

    async with trial.client() as client:
        producer, payload = await client.create_producer(trial.topic), body(0, size_bytes)
        await producer.send(b"")
        with trial.timed():
            await asyncio.gather(*(work() for _ in range(tasks)))
            trial.count *= size_bytes // KB


def blocking(trial: Trial, threads: int = 0) -> None:
    """Wait for each send in this many threads, or with none only for the last one."""

    def work() -> None:
        send = producer.send if threads else producer.send_async
        for number in trial.numbers():
            send(body(number))

    with sync.Client(trial.servers.url) as client, client.create_producer(trial.topic) as producer:
        producer.send(b"")
        with trial.timed():
            in_threads(threads or 1, work)
            producer.flush()


async def transactions(trial: Trial, size: int) -> None:
    async with trial.client() as client:
        producer = await client.create_producer(trial.topic)
        async with client.transaction() as transaction:
            producer.send(b"", transaction=transaction)
        with trial.timed():
            while trial.goes_on():
                async with client.transaction() as transaction:
                    for number in range(size):
                        producer.send(body(number), transaction=transaction)
                trial.count += size


async def requests(trial: Trial) -> None:
    async with trial.client() as serving, trial.client() as client:

        @serving.reply(trial.topic)
        async def answer(request: Message) -> bytes:
            return request.data

        await serving.start_listeners()
        await client.request(trial.topic, b"", timeout=WAIT_S)
        with trial.timed():
            for number in trial.numbers():
                await client.request(trial.topic, body(number))


_FEATURES: Final[dict[str, dict[str, Any]]] = {
    "100b": {"value": lambda number: body(number, 100)},
    "zstd": {"compression_type": CompressionType.ZSTD},
    "avro": {"schema": AVRO, "value": order},
    "json": {"schema": JSON, "value": order},
    "properties": {"each": described},
    "named": {"each": lambda number: {"sequence_id": number + 1}, "producer_name": "till"},
    "delayed": {"each": lambda number: {"deliver_after": 3_600 + number * 7_919 % 3_600}},
    "16-partitions": {"each": keyed, "partitions": 16},
}
SEND, AWAIT = "sdk-send", "sdk-await"
ROWS: Final = (
    Row(SEND, None, stream),
    *(Row(f"{SEND}-{name}", SEND, partial(stream, **how)) for name, how in _FEATURES.items()),
    Row("sdk-send-blocking", SEND, blocking),
    Row("sdk-send-1mb", SEND, partial(awaiting, tasks=3, size_bytes=MB), "KB"),
    Row("sdk-transaction-100", SEND, partial(transactions, size=100)),
    Row(AWAIT, None, awaiting),
    Row("sdk-await-secured", AWAIT, awaiting, setup=Setup.SECURED),
    Row("sdk-await-blocking", AWAIT, partial(blocking, threads=1)),
    Row("sdk-transaction-1", AWAIT, partial(transactions, size=1), seconds=1),
    Row("sdk-request", AWAIT, requests),
    Row("sdk-await-8", None, partial(awaiting, tasks=8)),
    Row("sdk-await-8-blocking", "sdk-await-8", partial(blocking, threads=8)),
    Row("cluster-await", AWAIT, awaiting, setup=Setup.CLUSTER),
    Row("cluster-transaction-1", AWAIT, partial(transactions, size=1), setup=Setup.CLUSTER),
)
