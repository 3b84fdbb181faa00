"""The client and the names of one run."""

import json
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from typing import Any

import aiohttp

from tests.differential.pulsar.java import PATIENCE_S, JavaError, Remote
from tests.differential.pulsar.subscriptions import Message, Sent, Subscription, until
from tests.differential.subject import Observation, Server
from tests.support.waiting import WaitTimeout, eventually

CLUSTER = "standalone"
KEEP_ALL = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}
CHUNK_BYTES = 1_000


async def outcome(call: Awaitable[Any]) -> str:
    """Return "ok", or the name of the client's exception."""
    try:
        await call
    except JavaError as error:
        return error.args[0]
    return "ok"


async def take(consumer: Remote, number: int) -> list[Message]:
    return [await consumer.receive() for _ in range(number)]


async def read_to_end(builder: Remote) -> list[Message]:
    reader = await builder.create()
    messages = []
    while len(messages) < 1_000 and await reader.hasMessageAvailable():
        messages.append(await reader.readNext())
    await reader.close()
    return messages


def values(messages: list[Message]) -> list[str]:
    return [message["value"] for message in messages]


class Session:
    """A tenant of its own. The steps of the area `messages` share its topic `main`."""

    def __init__(self, server: Server, http: aiohttp.ClientSession) -> None:
        self.server = server
        self.http = http
        self.tenant = f"run{secrets.token_hex(5)}"
        self.namespace = f"{self.tenant}/main"
        self.topic = f"{self.namespace}/main"
        self.java = Remote(self.tenant)
        self.schema = self.java.constant("Schema", "STRING")
        self.client: Remote | None = None
        self.hint: Observation = None
        self.started_s = time.monotonic()
        self.numbers = count()
        self.partitions = 0
        self.log: list[Sent] = []
        self.subscriptions: dict[str, Subscription] = {}

    async def open(self, *, has_transactions: bool) -> None:
        tenant = {"adminRoles": [], "allowedClusters": [CLUSTER]}
        await self.require("PUT", f"tenants/{self.tenant}", tenant)
        await self.require("PUT", f"namespaces/{self.namespace}")
        await self.require("POST", f"namespaces/{self.namespace}/retention", KEEP_ALL)
        builder = (
            self.java.type("PulsarClient")
            .builder()
            .serviceUrl(f"pulsar://{self.server.address}")
            .statsInterval(0, "SECONDS")
            .ioThreads(1)
            .listenerThreads(1)
            .operationTimeout(PATIENCE_S, "SECONDS")
            .enableTransaction(has_transactions)
        )
        if token := self.server.password.removeprefix("token:"):
            builder = builder.authentication(self.java.type("AuthenticationFactory").token(token))
        self.client = await builder.build()

    async def close(self) -> None:
        """Delete the run's topics, so that a long test does not slow down."""
        if self.client:
            with suppress(TimeoutError):  # the observations are complete
                await outcome(self.client.close())
        await self.java.forget()
        for namespace in await self.require("GET", f"namespaces/{self.tenant}"):
            for listing, suffix in (("/partitioned", "/partitions"), ("", "")):
                _, topics = await self.request("GET", f"persistent/{namespace}{listing}")
                for topic in topics or ():
                    await self.request("DELETE", f"{topic.replace(':/', '')}{suffix}?force=true")
            await self.request("DELETE", f"namespaces/{namespace}")
        await self.request("DELETE", f"tenants/{self.tenant}")

    def url_of(self, path: str) -> str:
        return f"http://{self.server.address.host}:{self.server.http_port}/admin/v2/{path}"

    async def request(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Return the status, and the body of a success."""
        data = None if body is None else json.dumps(body)
        async with self.http.request(method, self.url_of(path), data=data) as response:
            content = await response.read()
        is_json = response.ok and content and response.content_type == "application/json"
        with suppress(ValueError):  # Pulsar sends payloads and plain strings as JSON too
            return response.status, json.loads(content) if is_json else None
        return response.status, content.decode(errors="replace")

    async def require(self, method: str, path: str, body: Any = None) -> Any:
        status, found = await self.request(method, path, body)
        assert status < 300, f"{method} {path} returned {status}"
        return found

    async def observe(self, method: str, path: str, body: Any = None) -> Observation:
        status, found = await self.request(method, path, body)
        if status >= 300:
            return {"error": status}
        return {"body": json.loads(json.dumps(found).replace(self.tenant, "TENANT"))}

    async def settled(self, look: Callable[[], Awaitable[Observation]], key: str) -> Observation:
        """Return `{key: value}` for a value that can lag, once it equals the other server's."""
        if expected := (self.hint or {}).get(key):
            with suppress(WaitTimeout):
                found = await eventually(look, expected, timeout_s=PATIENCE_S / 3, pause_s=0.2)
                return {key: found}
        return {key: await look()}

    async def new_topic(self, *, partitions: int = 0, name: str = "") -> str:
        topic = name or f"{self.namespace}/topic{next(self.numbers)}"
        suffix = "/partitions" if partitions else ""
        await self.require("PUT", f"persistent/{topic}{suffix}", partitions or None)
        return topic

    async def statistics(self, topic: str, *, partitions: int = 0) -> dict[str, Any]:
        call = "partitioned-stats" if partitions else "stats"
        return await self.require("GET", f"persistent/{topic}/{call}?getPreciseBacklog=true")

    async def compact(self, topic: str) -> None:
        async def has_ended() -> bool:
            return (await self.require("GET", path))["status"] == "SUCCESS"

        async def is_readable() -> bool:
            found = await self.require("GET", f"persistent/{topic}/internalStats")
            return found["compactedLedger"]["ledgerId"] >= 0

        path = f"persistent/{topic}/compaction"
        await self.require("PUT", path)
        await until(has_ended)
        if self.server.is_reference:  # it opens the compacted ledger after reporting success
            await until(is_readable)

    def position(self, name: str) -> Remote:
        return self.java.constant("MessageId", name)

    def producer(self, topic: str, *, form: str = "single", is_encrypted: bool = False) -> Remote:
        """Return a builder. Only a flush ends a batch."""
        builder = (
            self.client.newProducer(self.schema)
            .topic(topic)
            .sendTimeout(0, "SECONDS")
            .enableBatching("batch" in form)
            .batchingMaxPublishDelay(1, "HOURS")
        )
        if form == "batch by key":
            builder = builder.batcherBuilder(self.java.constant("BatcherBuilder", "KEY_BASED"))
        if form == "chunks":
            builder = builder.enableChunking(True).chunkMaxMessageSize(CHUNK_BYTES)
        if is_encrypted:
            builder = builder.addEncryptionKey("key").cryptoKeyReader(self.java.keyReader())
        return builder

    async def send(self, producer: Remote, messages: list[Remote]) -> list[Remote]:
        """Send the messages of some builders, and return their ids."""
        receipts = [await message.sendAsync() for message in messages]
        await producer.flush()
        return [await receipt.get() for receipt in receipts]

    async def fill(self, topic: str, number: int, **options: Any) -> list[Remote]:
        """Send the messages m0, m1 and so on, each with a key of its own."""
        producer = await self.producer(topic, **options).create()
        messages = [producer.newMessage().key(f"k{at}").value(f"m{at}") for at in range(number)]
        receipts = await self.send(producer, messages)
        await producer.close()
        return receipts

    def consumer(self, topic: str | None, kind: str, *, name: str = "s") -> Remote:
        """Return a builder. An acknowledgement returns when the broker has confirmed it."""
        builder = (
            self.client.newConsumer(self.schema)
            .subscriptionName(name)
            .subscriptionType(kind)
            .subscriptionInitialPosition("Earliest")
            .isAckReceiptEnabled(True)
            .acknowledgmentGroupTime(0, "SECONDS")
            .negativeAckRedeliveryDelay(1, "MILLISECONDS")
            .cryptoKeyReader(self.java.keyReader())
        )
        return builder.topic([topic]) if topic else builder

    def reader(self, topic: str) -> Remote:
        builder = self.client.newReader(self.schema).cryptoKeyReader(self.java.keyReader())
        return builder.topic(topic).startMessageId(self.position("earliest"))

    async def rest_of(self, topic: str, consumer: Remote) -> list[str]:
        """Return the values that an only consumer gets before a message that is sent now."""
        producer = await self.producer(topic).create()
        await producer.send("end")
        await producer.close()
        found = []
        while len(found) < 1_000 and (message := await consumer.receive())["value"] != "end":
            found.append(message["value"])
        await consumer.acknowledge(message["object"])
        return found
