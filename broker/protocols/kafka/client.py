"""What the sessions of one connection share: its namespace, its credentials and its tasks."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from hashlib import blake2b
from typing import Any, Final

from broker.access.audit import audited
from broker.access.rules import LOOKUP, PRODUCE, Resource
from broker.api.connection import Connection, TenantUse
from broker.api.internal_topics import stores_state
from broker.api.refusal import Refusal
from broker.api.requests import SYSTEM, Principal, TopicDescription
from broker.features.groups.api import GroupError, Problem
from broker.features.groups.coordinator import Coordinator
from broker.protocols.credentials import ConnectionCredentials
from broker.protocols.handler import HandlerContext
from broker.protocols.kafka.apis import API_VERSIONS, Header
from broker.protocols.kafka.errors import FAILURES, KafkaCode
from broker.protocols.kafka.messages.groups import JoinGroupRequest
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from broker.service.administration.requests import AuditEntry
from ledger.offload.waiting import ColdReads
from magnetar.abridge import quoted
from magnetar.concurrency.together import all_done
from magnetar.errors import InvalidTopicName, MagnetarError, TopicNotFound
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT, TopicName
from serverlib.runtime.cycles import free_when_unused
from tenants.acl_index import DESCRIBE
from tenants.policies import RETENTION_FOR_KAFKA

MAX_NAME_CHARACTERS: Final = 240
"""This leaves room for the suffix of a partition."""
MAX_CONCURRENT: Final = 64
KEYS_PER_TURN: Final = 3
"""How many keys each of those workers takes before it yields, since cached work never waits."""
DESCRIBE_TIMEOUT_S: Final = 20.0
LOAD_TIMEOUT_S: Final = 5.0
"""How long a request waits for its partitions. Their loads continue, and the client retries."""

_NAME: Final = re.compile(rf"[-.\w]{{1,{MAX_NAME_CHARACTERS}}}", re.ASCII)


def is_visible(name: TopicName) -> bool:
    """Return whether Kafka's clients can use a topic under its name."""
    local = name.local
    is_reserved = local in (".", "..") or name.partition >= 0 or stores_state(name)
    return bool(_NAME.fullmatch(local)) and not is_reserved


class KafkaClient:
    """The state that the request handlers of one connection share."""

    def __init__(self, context: HandlerContext, connection: Connection, certificate: bytes) -> None:
        self.context = context
        self.broker = context.broker
        self.requests = context.broker.by_offset
        self.limits = context.broker.settings.kafka
        self.connection = connection
        self.address = connection.address
        self.credentials = ConnectionCredentials(context.broker, connection, certificate)
        self.cold_reads = ColdReads[tuple[str, int]](context.broker.clock)
        """The partitions whose next records are being read from the object store."""
        self.listener = ""
        """The named listener whose addresses the client gets."""
        self.namespace = Resource(DEFAULT_TENANT, DEFAULT_NAMESPACE)
        self.header = Header(API_VERSIONS, 0, 0)
        """The header of the request that is being handled."""
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def principal(self) -> Principal:
        return self.credentials.principal

    @property
    def traffic(self) -> TenantUse:
        """The counters of the connection's traffic."""
        return self.connection.uses.get(self.namespace.tenant) or TenantUse()

    def name_of(self, local: str) -> TopicName:
        """Return the name of a topic in this connection's namespace. Raises InvalidTopicName."""
        name = TopicName(True, self.namespace.tenant, self.namespace.namespace, local)
        if not is_visible(name):
            raise InvalidTopicName(
                f"invalid topic name {quoted(local)}; use 1 to {MAX_NAME_CHARACTERS} letters,"
                " digits and any of -_. that neither end in -partition-N nor name an internal topic"
            )
        return name

    def topic_of(self, partition: str) -> str:
        """Return the name of the topic of a partition in this connection's namespace."""
        return TopicName(
            True, self.namespace.tenant, self.namespace.namespace, partition
        ).base.local

    async def coordinator(self, group: str, acl_operation: str = "") -> Coordinator:
        """Authorize the use of a group, and return its coordinator, which must be this broker."""
        namespace = self.namespace
        found = await self.requests.coordinator(self.principal, namespace, group, acl_operation)
        may_create = not (acl_operation or found.exists(group))
        if may_create and await self.broker.shares.is_share_group(namespace, group):
            is_join = self.header.api.request is JoinGroupRequest
            raise GroupError(Problem.INCONSISTENT_PROTOCOL if is_join else Problem.SHARED)
        return found

    def audited(self, action: str) -> AbstractContextManager[None]:
        """Return a context that writes an action on this namespace to the audit log."""
        return audited(self.principal, f"{action} of {self.namespace}", "")

    async def describe(self, local: str) -> TopicDescription:
        """Describe a topic of this connection's namespace. Raises TopicNotFound."""
        return await self.requests.describe(self.principal, self.name_of(local))

    async def describe_authorized(self, name: TopicName) -> TopicDescription:
        """Describe a topic for a request that was authorized, and needs no right to describe."""
        return await self.requests.describe(SYSTEM, name)

    async def keep_records(self, name: TopicName) -> None:
        """Give a topic that the client writes or reads Kafka's default retention."""
        await self.broker.parts.default_retention.turn_on(RETENTION_FOR_KAFKA, name)

    async def refused(self, names: Iterable[str], acl_operation: str) -> set[str]:
        """Return those of the topics for which the client has neither this ACL nor a grant."""
        refused, allows = set[str](), self.broker.access.allows
        for local in {*names}:
            with suppress(InvalidTopicName):
                resource = Resource.of(self.name_of(local)).requiring(acl_operation)
                if not await allows(self.principal, LOOKUP, resource):
                    refused.add(local)
        return refused

    async def check_group_topics(self, names: Iterable[str]) -> None:
        """Raise Refusal unless the client may describe all these topics of a group."""
        if await self.refused(names, DESCRIBE):
            raise Refusal(
                KafkaCode.TOPIC_AUTHORIZATION_FAILED,
                "the client may not describe a topic of the group; it needs a grant or an ACL",
            )

    async def may_write_as(self, transactional_id: str) -> bool:
        """Return whether the client may use a transactional id."""
        resource = self.namespace.with_transactional_id(transactional_id)
        return await self.broker.access.allows(self.principal, PRODUCE, resource)

    async def existing(
        self, names: Iterable[str], *, are_authorized: bool = False
    ) -> dict[str, TopicDescription]:
        """Describe those of the topics that exist. Raises if that is unknown for one of them."""
        principal = SYSTEM if are_authorized else self.principal

        async def describe(local: str) -> TopicDescription:
            return await self.requests.describe(principal, self.name_of(local))

        found = await concurrently([*names], describe, DESCRIBE_TIMEOUT_S)
        for one in found.values():
            if isinstance(one, Exception) and not isinstance(one, TopicNotFound | InvalidTopicName):
                raise one
        return {name: one for name, one in found.items() if isinstance(one, TopicDescription)}

    async def describe_all(self) -> list[TopicDescription]:
        """Describe the topics that the client may see."""
        names = await self.requests.list_topics(self.principal, self.namespace)
        return [*(await self.existing(one.local for one in names)).values()]

    def topic_id(self, topic: TopicDescription) -> bytes:
        """Return an id that differs for each creation of a topic."""
        identity = f"{self.context.cluster_id}\n{topic.name.full}\n{topic.created_ms}"
        return blake2b(identity.encode(), digest_size=16).digest()

    def administration(
        self, operation: ops.Declared, name: TopicName, audit: str = "", acl_operation: str = ""
    ) -> AbstractAsyncContextManager[AdministrationApi]:
        """Return a context that authorizes an admin operation, and logs `audit` if it is given."""
        entry = AuditEntry(audit) if audit else None
        return self.context.administration.request(
            self.principal, operation, Resource.of(name).requiring(acl_operation), audit=entry
        )

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Start a task that is cancelled when the connection ends."""
        task = asyncio.get_running_loop().create_task(work, name=f"Kafka client {self.address}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def closed(self) -> None:
        """Cancel all tasks, because the connection has ended."""
        self.cold_reads.close()
        for task in self._tasks:
            task.cancel()


async def concurrently[Key, Result](
    keys: Collection[Key],
    work: Callable[[Key], Awaitable[Result]],
    timeout_s: float = LOAD_TIMEOUT_S,
) -> dict[Key, Result | Exception]:
    """Return the result or the error of the work for each key. A late one has TimeoutError."""
    results: dict[Key, Result | Exception] = dict.fromkeys(keys, TimeoutError())
    remaining = iter([*results])

    async def run() -> None:
        for number, key in enumerate(remaining, 1):
            try:
                results[key] = await work(key)
            except FAILURES as error:
                results[key] = error
                if isinstance(error, MagnetarError):
                    free_when_unused(error)
            if number % KEYS_PER_TURN == 0 and len(results) > MAX_CONCURRENT:
                await yield_to_loop()

    if results:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await all_done(run() for _ in range(min(len(results), MAX_CONCURRENT)))
    return results
