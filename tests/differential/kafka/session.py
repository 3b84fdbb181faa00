"""The connections and the state of one run against one server."""

import asyncio
import secrets
from collections import defaultdict
from collections.abc import Iterator
from contextlib import AsyncExitStack
from dataclasses import fields, is_dataclass
from typing import Any

from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import cluster, topics
from tests.broker.protocols.kafka.raw import RawClient, connected
from tests.broker.protocols.kafka.scram import log_in
from tests.differential.subject import Observation, Server
from tests.support.waiting import eventually

USER, PASSWORD = "app", "a password of the test"
"""The user who has only the rights that the steps grant."""
RETRIABLE = {5, 6, 14, 15, 16, 51}
"""The codes with which a leader or coordinator says that it is not ready."""
MAX_POLLS, POLL_S = 1_500, 0.02
UNSEEN = {"message", "throttle_ms", "host", "port", "documentation", "cluster_id", "interval_ms"}
"""Fields with free text, or with a setting of the server."""
IDS = {"topic_id", "node_id", "controller", "leader", "begun_ms", "append_time_ms", "session_id"}
"""Fields of which only the presence is compared."""
NODE_LISTS = {"brokers", "replicas", "in_sync_replicas"}
KEYS = ("name", "index", "group", "transactional_id", "member_id", "key")
"""Fields that identify an item of a list, whose order then means nothing."""


class Session:
    """One run. Its names have a random prefix, which observations do not show."""

    def __init__(self, server: Server, stack: AsyncExitStack) -> None:
        self.server = server
        self.prefix = f"r{secrets.token_hex(4)}-"
        self.started_ms = server.now_ms()
        self.is_limited = False
        """Whether the current step runs as `USER`."""
        self.labels: dict[str | int, str] = {}
        """The names that observations have for member ids and producer ids."""
        self._stack = stack
        self._idle: dict[bool, list[RawClient]] = defaultdict(list)
        self._states: dict[type, Any] = {}
        self._barriers = 0

    def name(self, label: str) -> str:
        return self.prefix + label

    def state(self, kind: type) -> Any:
        """Return this run's only instance of a class."""
        if kind not in self._states:
            self._states[kind] = kind()
        return self._states[kind]

    async def connect(self) -> RawClient:
        return await self._stack.enter_async_context(connected(self.server.address))

    async def call(self, request: object, version: int | None = None) -> Any:
        """Send a request as the step's user. Raises ConnectionError or TimeoutError."""
        return await self._call(request, version, self.is_limited)

    async def ask(self, request: object, version: int | None = None) -> Any:
        """Send a request as the superuser."""
        return await self._call(request, version, False)

    async def _call(self, request: object, version: int | None, is_limited: bool) -> Any:
        idle = self._idle[is_limited]
        client = idle.pop() if idle else await self._log_in(is_limited)
        for _ in range(MAX_POLLS // 3):
            response = await client.call(request, version)
            if RETRIABLE.isdisjoint(codes_in(response)):
                break
            await asyncio.sleep(POLL_S)
        idle.append(client)
        return response

    async def _log_in(self, is_limited: bool) -> RawClient:
        client = await self.connect()
        if is_limited:
            response = await log_in(client, self.name(USER), PASSWORD)
        else:
            response = await client.log_in(self.server.user, self.server.password)
        assert not response.error, response
        return client

    async def change(self, request: object, version: int | None = None) -> Any:
        """Send a request that changes metadata, and wait until the broker has applied it."""
        response = await self.call(request, version)
        await self.barrier()
        self._idle[True].clear()  # in both systems, new ACLs reach open connections a little later
        return response

    async def barrier(self) -> None:
        """Wait until Kafka's broker has applied all of its controller's log.

        The second change is applied only when all that came with the first is in effect.
        """
        if not self.server.is_reference:
            return
        name, key = f"barrier-{self.prefix}", "segment.jitter.ms"
        if not self._barriers:
            await self.ask(topics.CreateTopicsRequest([topics.NewTopic(name, 1)], 30_000))

        async def is_applied() -> bool:
            request = topics.DescribeConfigsRequest([topics.WantedConfigs(2, name, [key])])
            configs = (await self.ask(request)).resources[0].configs
            return [one.value for one in configs] == [str(self._barriers)]

        for _ in range(2):
            self._barriers += 1
            configs = topics.NewConfigs(2, name, [topics.Config(key, str(self._barriers))])
            await self.ask(topics.AlterConfigsRequest([configs]))
            await eventually(is_applied)

    async def topic_id(self, label: str) -> bytes:
        """Return the id of a topic, or one that no topic has."""
        request = cluster.MetadataRequest([cluster.WantedTopic(name=self.name(label))], False)
        found = (await self.ask(request)).topics[0]
        return b"an id of no topic"[:16] if found.error else found.topic_id

    def is_own(self, name: str | None) -> bool:
        return (name or "").startswith(self.prefix)

    def seen(self, value: Any, *hidden: str) -> Observation:
        """Return a response as JSON, without the fields that have their defaults or are hidden."""
        if is_dataclass(value):
            return {
                one.name: self._field(one.name, found, hidden)
                for one in fields(value)
                if one.name not in UNSEEN
                and one.name not in hidden
                and (found := getattr(value, one.name)) != one.default
                and found != []
            }
        if isinstance(value, list | tuple):
            items = [self.seen(one, *hidden) for one in value]
            key = next(
                (x for x in KEYS if value and x in getattr(value[0], "__dataclass_fields__", ())),
                None,
            )
            names = [str(self.seen(getattr(one, key))) for one in value] if key else []
            if not key or len({*names}) < len(items):
                return sorted(items, key=repr)
            return {
                name: _without(key, one) for name, one in sorted(zip(names, items, strict=True))
            }
        if isinstance(value, bytes | memoryview):
            value = bytes(value).decode("latin-1")
        if isinstance(value, str):
            return self.labels.get(value) or value.replace(self.prefix, "")
        return value

    def _field(self, name: str, value: Any, hidden: tuple[str, ...]) -> Observation:
        if name == "error":
            return code_name(value)
        if name == "producer_id":
            return self.labels.get(value, "unknown")
        if name in NODE_LISTS:
            return len(value)
        return "set" if name in IDS else self.seen(value, *hidden)


def _without(key: str, values: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if name != key}


def code_name(code: int) -> str:
    return next((one.name for one in KafkaCode if one == code), f"code {code}")


def codes_in(value: Any) -> Iterator[int]:
    """Yield the error codes in all parts of a response."""
    if isinstance(value, list | tuple):
        for one in value:
            yield from codes_in(one)
    elif is_dataclass(value):
        for one in fields(value):
            found = getattr(value, one.name)
            yield from [found] if one.name == "error" else codes_in(found)
