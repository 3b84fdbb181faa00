"""Describes what an import does to the messages and the roles that exist already."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from broker.access.context import require_principal
from broker.features.queues.routing.names import named_topic
from broker.features.queues.routing.policies import Policies
from broker.features.queues.routing.values import SUBSCRIPTION, Queue, QueueRules
from broker.service.administration.definitions.services import Services
from broker.topic.retention.holds import FIRST_SUBSCRIPTION
from magnetar.abridge import quoted
from magnetar.admin.acl_values import AclFilter
from magnetar.concurrency.together import for_each
from magnetar.errors import MagnetarError, ResourceNotFound
from serverlib.in_turns import in_turns
from tenants.spellings import plain_name

COUNT_TIMEOUT_S: Final = 5.0
"""Counting loads a queue. The queues that are left after this time are reported without a count."""
COUNTS_AT_ONCE: Final = 32
_LENGTHS: Final = ("max-length", "max-length-bytes")
_LIMITS: Final = (*_LENGTHS, "expires", "message-ttl", "delivery-limit")


class Effects:
    """Collects the notes of one import. It changes nothing."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._roles: dict[str, set[str]] = {}
        self._limited: list[tuple[str, Queue, dict[str, int], bool]] = []
        self.notes: list[str] = []

    async def of_queues(self, namespace: str, queues: Iterable[Queue], policies: Policies) -> None:
        """Note the existing queues that get lower limits from these policies."""
        counts: Counter[str] = Counter()
        async for before in in_turns(queues):
            after = before.under(policies)
            limits = _lowered(before.rules, after.rules)
            counts.update(f"{key} {value:,}" for key, value in limits.items())
            limits.pop("message-ttl", None)  # waiting messages keep their time (Q7)
            self._add(namespace, after, limits, is_new=False)
        self.notes += (
            f"{count:,} existing queue(s) in {namespace} get the lower limit {limit}"
            for limit, count in sorted(counts.items())
        )

    async def of_topic(self, namespace: str, queue: Queue, policies: Policies) -> None:
        """Note a new queue over an existing topic, whose unread messages it gets."""
        queue = queue.with_default_type(policies.defaults).under(policies)
        self._add(namespace, queue, _lowered(QueueRules(), queue.rules), is_new=True)

    def _add(self, namespace: str, queue: Queue, limits: dict[str, int], *, is_new: bool) -> None:
        if limits.keys() - {"delivery-limit"}:
            self._limited.append((namespace, queue, limits, is_new))

    async def count_discarded(self) -> None:
        """Note how many waiting messages the limits discard."""
        counts: dict[int, int] = {}

        async def count(index: int) -> None:
            namespace, queue, _, is_new = self._limited[index]
            with suppress(MagnetarError):
                counts[index] = await self._waiting(namespace, queue, is_new=is_new)

        with suppress(TimeoutError):
            async with asyncio.timeout(COUNT_TIMEOUT_S):
                await for_each(count, range(len(self._limited)), COUNTS_AT_ONCE)
        async for index, (namespace, queue, limits, _) in in_turns(enumerate(self._limited)):
            for key, limit in limits.items():
                if loss := _loss(queue.rules, key, limit, counts.get(index)):
                    self.notes.append(
                        f"queue {quoted(queue.name)} in {namespace}: {key} {limit:,} {loss}"
                    )

    async def _waiting(self, namespace: str, queue: Queue, *, is_new: bool) -> int:
        if not is_new:
            requests = self._services.broker.exchanges
            return (await requests.inspect(require_principal(), namespace, queue)).messages
        stats = await self._services.topic_stats(named_topic(namespace, queue.name).full)
        if any(hold.kind == FIRST_SUBSCRIPTION.code for hold in stats.holds):
            return stats.messages
        return sum(x.backlog_messages for x in stats.subscriptions if x.name == SUBSCRIPTION)

    async def of_role(self, tenant: str, role: str, rights: str) -> None:
        """Note that a role gains rights, if it is a user or has a permission in the tenant."""
        if tenant not in self._roles:
            self._roles[tenant] = await self._roles_in(tenant)
        if plain_name(tenant, role) in self._roles[tenant]:
            self.notes.append(f"the existing role {quoted(role)} gains {rights}")

    async def _roles_in(self, tenant: str) -> set[str]:
        services = self._services
        roles = {*await services.users.list("")}
        with suppress(ResourceNotFound):  # the tenant is new
            roles.update(await services.users.list(tenant))
            roles.update((await services.tenants.get_tenant(tenant)).admin_roles)
            for namespace in await services.tenants.list_namespaces(tenant):
                with suppress(ResourceNotFound):  # it was deleted meanwhile
                    grants = await services.permissions.list(namespace=namespace)
                    patterns = await services.patterns.list(namespace)
                    acls = await services.acls.list(namespace, AclFilter())
                    roles.update(grant.role for grant in grants)
                    roles.update(pattern.role for pattern in patterns)
                    roles.update(acl.principal.partition(":")[2] for acl in acls)
        return {plain_name(tenant, role) for role in roles}


def _discarding(rules: QueueRules) -> dict[str, int]:
    return {
        key: limit
        for key in _LIMITS
        if (limit := getattr(rules, key.replace("-", "_"))) is not None
        and not (key in _LENGTHS and rules.rejects_publishes)
    }


def _lowered(before: QueueRules, after: QueueRules) -> dict[str, int]:
    earlier = _discarding(before)
    return {
        key: limit
        for key, limit in _discarding(after).items()
        if key not in earlier or limit < earlier[key]
    }


def _loss(rules: QueueRules, key: str, limit: int, waiting: int | None) -> str:
    if waiting == 0 or key == "delivery-limit":
        return ""
    if waiting is None:
        return "may discard waiting messages, which cannot be counted now"
    messages = f"its {waiting:,} waiting message(s)"
    if key == "expires":
        return f"deletes the queue with {messages} once it is unused"
    exchange = rules.dead_letter_exchange
    target = "" if exchange is None else f" to the dead-letter exchange {quoted(exchange)}"
    if key != "max-length":
        return f"discards those of {messages} that exceed it{target}"
    return f"discards {waiting - limit:,} of {messages}{target}" if waiting > limit else ""
