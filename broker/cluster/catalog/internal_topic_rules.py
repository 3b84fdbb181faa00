"""Keeps internal topics out of lists, and refuses the calls that would change them.

The rules hold for every caller, with or without access control.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from broker.access.operations import RULES
from broker.access.rules import Internal, Refused, Resource
from broker.api.internal_topics import (
    EXCHANGE_PREFIX,
    QUEUE_SUBSCRIPTION,
    TOPOLOGY_TOPIC,
    is_offsets_topic,
    is_reserved,
    is_temporary_queue,
    may_be_internal,
    stores_state,
)
from broker.cluster.catalog.topic_catalog import TopicCatalog
from magnetar.errors import InvalidTopicName, MagnetarError, OperationTimeout, TopicNotFound
from magnetar.topic import TopicName
from tenants.resolver import PolicyResolver

TOPOLOGY_TIMEOUT_S: Final = 5.0

_REFUSED: Final = frozenset(
    operation
    for operation, rules in RULES.items()
    if isinstance(rules.on_internal, Refused) or rules.on_internal is Internal.ONLY_BROKERS
)
_STORAGE_POLICIES: Final = frozenset(
    {
        "ensemble_size",
        "write_quorum",
        "ack_quorum",
        "primary_brokers",
        "secondary_brokers",
        "anti_affinity_group",
        "replication_clusters",
    }
)


class InternalTopicRules:
    """A refusal is an InvalidTopicName, as in Kafka."""

    def __init__(
        self,
        catalog: TopicCatalog,
        resolver: PolicyResolver,
        delayed_topics: Callable[[str], Awaitable[set[str]]],
    ) -> None:
        """`delayed_topics` returns the topics of a namespace's delayed exchanges."""
        self._catalog = catalog
        self._resolver = resolver
        self._delayed_topics = delayed_topics

    async def among(self, full_names: Iterable[str]) -> set[str]:
        """Return the names of the internal topics among these.

        While a namespace's exchanges cannot be read, its delayed exchanges' topics count as users'.
        """
        found, by_namespace = set[str](), dict[str, set[str]]()
        for full in filter(may_be_internal, full_names):
            name = TopicName.parse(full)
            if is_reserved(name) or is_temporary_queue(name):
                found.add(full)
            elif _may_hold_delayed(name):
                by_namespace.setdefault(_namespace(name), set()).add(full)
        for namespace, candidates in by_namespace.items():
            with suppress(MagnetarError):
                found |= candidates & await self._of_delayed_exchanges(namespace)
        return found

    async def users_topics(
        self, tenant: str, namespace: str, *, cached: bool = True
    ) -> dict[str, int]:
        """Return `TopicCatalog.partitions_by_topic` without the internal topics."""
        read = self._catalog.cached_partitions if cached else self._catalog.partitions_by_topic
        found = await read(tenant, namespace)
        for name in await self.among(found):
            del found[name]
        return found

    async def check(self, operation: str, resource: Resource) -> None:
        """Refuse an operation that would change an internal topic.

        Publishing and deleting are left to `refuse`, because brokers do both with the same calls.
        """
        if not may_be_internal(resource.topic):
            return
        name = TopicName.parse(resource.topic)
        rule = RULES[operation].on_internal
        if isinstance(rule, Refused) and not rule.unless_replicated:
            await self.refuse(rule.action, name)
        elif isinstance(rule, Refused):
            is_asked_for = operation == "topics.create" and is_offsets_topic(name)
            if is_reserved(name) and not is_asked_for and not await self._is_replicated(name):
                raise _refusal(rule.action, name)
        elif rule in (Internal.LOOKS_UP, Internal.CONSUMES) and stores_state(name):
            if await self._catalog.find(name) is None:  # or the call would create it
                raise TopicNotFound(
                    f"{name.full} does not exist, and its name is reserved for an internal topic;"
                    " use another name"
                )
        elif (
            rule in (Internal.MOVES_CURSOR, Internal.CONSUMES)
            and resource.subscription == QUEUE_SUBSCRIPTION
        ):
            await self._refuse_taking(name)

    async def refused_operations(self, resource: Resource) -> set[str]:
        """Return the operations that a user interface should not offer for the resource."""
        names = await self.among([resource.topic])
        is_protected = any(TopicName.parse(one).persistent for one in names)
        return set(_REFUSED) if is_protected else set()

    async def check_policies(self, name: TopicName, changes: Mapping[str, object]) -> None:
        """Allow an internal topic only the policies that say where it is stored and served.

        Any policy can be removed. `__consumer_offsets` takes all, as it takes configs in Kafka.
        """
        others = {key for key, value in changes.items() if value is not None} - _STORAGE_POLICIES
        if others and not is_offsets_topic(name):
            await self.refuse(f"set {min(others)} for", name)

    async def refuse(self, action: str, name: TopicName) -> None:
        """Raise if the topic is internal. A temporary queue's topic is used like any queue's."""
        if name.local.startswith("__") and (is_reserved(name) or await self._holds_delayed(name)):
            raise _refusal(action, name)

    async def _refuse_taking(self, name: TopicName) -> None:
        if await self._holds_delayed(name):
            raise _refusal("take messages from", name)

    async def _is_replicated(self, name: TopicName) -> bool:
        with suppress(TopicNotFound):
            return len((await self._resolver.resolve(name)).clusters) > 1
        return True  # the call then reports the missing namespace, which a peer waits for

    async def _holds_delayed(self, name: TopicName) -> bool:
        return _may_hold_delayed(name) and (
            name.full in await self._of_delayed_exchanges(_namespace(name))
        )

    async def _of_delayed_exchanges(self, namespace: str) -> set[str]:
        if await self._catalog.find(TopicName.parse(f"{namespace}/{TOPOLOGY_TOPIC}")) is None:
            return set()
        try:
            async with asyncio.timeout(TOPOLOGY_TIMEOUT_S):
                return await self._delayed_topics(namespace)
        except TimeoutError:
            raise OperationTimeout(
                f"cannot read the exchanges of {namespace} within {TOPOLOGY_TIMEOUT_S:g} s; try"
                " again"
            ) from None


def _may_hold_delayed(name: TopicName) -> bool:
    return name.persistent and name.local.startswith(EXCHANGE_PREFIX)


def _namespace(name: TopicName) -> str:
    return f"{name.tenant}/{name.namespace}"


def _refusal(action: str, name: TopicName) -> InvalidTopicName:
    return InvalidTopicName(
        f"cannot {action} {name.full}: it is an internal topic, which only brokers change and which"
        " is deleted with its namespace; use another topic"
    )
