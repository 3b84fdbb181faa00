"""Selects the brokers that may serve a namespace, given its isolation and anti-affinity policies.

All brokers compute the same result from the same policies and registrations. If a policy would rule
out every broker, the policy is ignored so that the namespace stays available.
"""

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from hashlib import blake2b
from itertools import cycle
from typing import Final

from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerDirectory, BrokerRegistration, not_draining
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository
from tenants.resolver import PolicyResolver

GROUP_KEPT_S: Final = 5.0
"""The time for which the members of an anti-affinity group are cached."""

Brokers = tuple[BrokerRegistration, ...]

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class PlacementRule:
    """The placement policies of a namespace.

    `group` lists all namespaces in the same anti-affinity group.
    """

    primary: str = ""
    secondary: str = ""
    group: tuple[str, ...] = ()


def eligible(namespace: str, rule: PlacementRule, brokers: Brokers) -> Brokers:
    """Return the brokers that may serve the namespace.

    At least one broker is returned, unless `brokers` is empty.
    """
    brokers = not_draining(brokers)
    brokers = _matching(rule.primary, brokers) or _matching(rule.secondary, brokers) or brokers
    return _share(namespace, rule.group, brokers) if namespace in rule.group else brokers


def _matching(patterns: str, brokers: Brokers) -> Brokers:
    """Return the brokers whose ids match a list of glob patterns.

    A pattern that begins with `!` excludes the brokers that it matches. If every pattern begins
    with `!`, the result is all brokers except the excluded brokers.
    """
    parts = patterns.replace(",", " ").split()
    unwanted = [part[1:] for part in parts if part.startswith("!")]
    wanted = [part for part in parts if not part.startswith("!")] or (["*"] if unwanted else [])
    return tuple(
        one
        for one in brokers
        if any(fnmatchcase(one.broker_id, pattern) for pattern in wanted)
        and not any(fnmatchcase(one.broker_id, pattern) for pattern in unwanted)
    )


def _share(namespace: str, group: Sequence[str], brokers: Brokers) -> Brokers:
    """Return the brokers that are assigned to one namespace of an anti-affinity group.

    The group's namespaces take turns picking a broker. They pick by hash, so most assignments stay
    the same when a broker joins or leaves. Two namespaces get the same broker only if there are
    more namespaces than brokers.
    """
    share, left = [], list(brokers)
    for member, _ in zip(cycle(group), range(max(len(group), len(brokers)))):
        left = left or list(brokers)
        pick = max(left, key=lambda one: blake2b(f"{member}\n{one.broker_id}".encode()).digest())
        left.remove(pick)
        if member == namespace:
            share.append(pick)
    return tuple(share)


def _namespace_of(topic: str) -> str:
    return "/".join(topic.split("/", 4)[2:4])


class Placement:
    """Reads and applies the placement rules of namespaces. Methods take full topic names."""

    def __init__(
        self,
        store: MetadataStore,
        resolver: PolicyResolver,
        directory: BrokerDirectory,
        clock: Clock,
    ) -> None:
        self._namespaces = NamespaceRepository(store)
        self._resolver = resolver
        self._directory = directory
        self._clock = clock
        self._rules: dict[str, PlacementRule] = {}
        """The cached rules, only for namespaces that restrict their brokers."""
        self._groups: dict[tuple[str, str], tuple[str, ...]] = {}
        self._groups_read_s = clock.monotonic_s()
        resolver.on_change(self._groups.clear)

    def narrow(self, topic: str, brokers: Brokers) -> Brokers:
        """Return the subset of `brokers` that may serve the topic, using the cached placement
        policies.
        """
        namespace = _namespace_of(topic)
        return eligible(namespace, self._rules.get(namespace, PlacementRule()), brokers)

    async def brokers_for(self, topic: str) -> Brokers:
        """Return the brokers that may serve the topic, after refreshing its placement policies."""
        await self.refresh(topic)
        return self.narrow(topic, self._directory.all())

    async def allowed(self, topics: Iterable[str], leaving: str = "") -> dict[str, frozenset[str]]:
        """Return the ids of the brokers that may serve each topic.

        If `leaving` is a broker id, the result is computed as if that broker had left the cluster.
        """
        brokers = tuple(one for one in self._directory.all() if one.broker_id != leaving)
        by_namespace: dict[str, frozenset[str]] = {}
        found = {}
        for topic in topics:
            namespace = _namespace_of(topic)
            if namespace not in by_namespace:
                await self.refresh(topic)
                by_namespace[namespace] = frozenset(
                    one.broker_id for one in self.narrow(topic, brokers)
                )
            found[topic] = by_namespace[namespace]
        return found

    async def refresh(self, topic: str) -> None:
        """Read and cache the placement policies of the topic's namespace.

        If the read fails, the cached policies stay in use.
        """
        namespace = _namespace_of(topic)
        tenant, _, local = namespace.partition("/")
        try:
            stored = await self._resolver.stored_for_namespace(tenant, local)
            rule = PlacementRule(
                str(stored.get("primary_brokers", "")),
                str(stored.get("secondary_brokers", "")),
                await self._members(tenant, str(stored.get("anti_affinity_group", ""))),
            )
        except MagnetarError as error:
            _log.debug("the placement of %s could not be read: %s", namespace, error)
            return
        if rule == PlacementRule():
            self._rules.pop(namespace, None)
        else:
            self._rules[namespace] = rule

    async def _members(self, tenant: str, group: str) -> tuple[str, ...]:
        if not group:
            return ()
        if self._clock.monotonic_s() - self._groups_read_s > GROUP_KEPT_S:
            self._groups.clear()
            self._groups_read_s = self._clock.monotonic_s()
        if (tenant, group) not in self._groups:
            members = []
            for local in await self._namespaces.list(tenant):
                stored = await self._resolver.stored_for_namespace(tenant, local)
                if stored.get("anti_affinity_group") == group:
                    members.append(f"{tenant}/{local}")
            self._groups[tenant, group] = tuple(members)
        return self._groups[tenant, group]
