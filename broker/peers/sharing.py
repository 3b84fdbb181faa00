"""Synchronizes the tenants, namespaces and policies of replicated topics between clusters.

One broker of a cluster periodically sends these settings to each peer and merges the responses. An
exchange works in both directions and is idempotent, so it does no harm if two brokers run exchanges
for a while.

A round sends the settings that have changed, and some of the others in turn, in case the peer has
lost them. Both sides read through the cache, so a round without changes reads no metadata.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from broker.peers.directory import PeerDirectory
from magnetar.admin.transport import Transport, invoke
from magnetar.cluster_names import cluster_names
from magnetar.errors import (
    InvalidArgument,
    InvalidFrame,
    MagnetarError,
    NotFound,
    NotSupported,
    Unauthorized,
)
from magnetar.runtime.clock import Clock, yield_to_loop
from magnetar.topic import check_name
from magnetar.wire import admin_pb2 as pb
from metadata import paths
from metadata.cached import CachedStore
from metadata.deletion_marks import STAMPS, DeletionMarks
from metadata.event_recorder import EventRecorder
from metadata.store import MetadataStore, SessionState
from metadata.tenants import NamespaceRepository, PolicyRepository, TenantRepository
from serverlib.in_turns import in_turns
from tenants.clusters import peer_of
from tenants.shared_settings import (
    CLUSTERS,
    POLICY,
    SharedSettings,
    Stamped,
    clusters_in,
    drops_acls,
)

INTERVAL_S: Final = 1.0
PAUSE_FACTOR: Final = 5
"""The pause after each exchange of settings with a peer cluster.

It is a multiple of the time spent reading the local settings, which limits the load on the metadata
store. The first reading fills the cache and is not repeated, so the pause has a limit.
"""
MAX_PAUSE_S: Final = 5.0
REPEATED_PER_ROUND: Final = 32
"""The number of unchanged tenants, namespaces and topics whose settings a round sends again."""
_CLUSTERS: Final = "replication_clusters"

Offers = dict[str, list[Stamped]]
"""The timestamped settings to send to a peer cluster, keyed by tenant, namespace or topic name.

A tenant precedes its namespaces, which precede their topics.
"""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Peer:
    """What the rounds with one peer remember."""

    offers: Offers = field(default_factory=dict)
    changes: int = -1
    """The value of `CachedStore.changes` before `offers` was read."""
    sent: Offers = field(default_factory=dict)
    """The offers that the peer has accepted, the least recent first."""
    problem: str = ""

    def due(self) -> Offers:
        """Return the offers of the next round, each after those of its tenant and namespace."""
        self.sent = {
            name: ours for name, ours in self.sent.items() if self.offers.get(name) == ours
        }
        names = [name for name in self.offers if name not in self.sent]
        names += islice(self.sent, REPEATED_PER_ROUND)
        wanted = set(names)
        for name in names:
            parts = name.removeprefix(paths.PERSISTENT).split("/")
            wanted.update((parts[0], "/".join(parts[:2])))
        return {name: ours for name, ours in self.offers.items() if name in wanted}


class Sharing:
    """Synchronizes tenants, namespaces and policies with the peer clusters.

    `transport` returns the connection to a named peer.
    """

    def __init__(
        self,
        store: MetadataStore,
        cache: CachedStore,
        directory: PeerDirectory,
        transport: Callable[[str], Transport],
        clock: Clock,
        level: Callable[[], int],
        events: EventRecorder | None = None,
    ) -> None:
        self.settings = SharedSettings(store, clock, level, events)
        self._cached_settings = SharedSettings(cache, clock, level)
        self._store = store
        self._cache = cache
        self._marks = DeletionMarks(store)
        self._directory = directory
        self._transport = transport
        self._clock = clock
        self._without_acls: set[tuple[str, str]] = set()

    async def run(self, is_responsible: Callable[[], bool]) -> None:
        """Exchange settings periodically while `is_responsible` returns True, until cancelled.

        Each peer has its own task, so that an unresponsive peer does not delay exchanges with other
        peers.
        """
        running: dict[str, asyncio.Task[None]] = {}
        known: dict[str, _Peer] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                known = {peer: known.get(peer) or _Peer() for peer in self._directory.names}
                running = {peer: task for peer, task in running.items() if not task.done()}
                for peer in self._directory.names:
                    if peer not in running and is_responsible():
                        running[peer] = tasks.create_task(
                            self._sync_with(peer, known[peer]), name=f"sharing {peer}"
                        )
                await self._clock.sleep(INTERVAL_S)

    async def share(self, peer: str, tenant: str, namespace: str) -> None:
        """Exchange the settings of one namespace with a peer now. Raises if the exchange fails."""
        await self._exchange(
            peer, await self._offers(self._store, peer, tenant, namespace), sent={}
        )

    def ignores_acls(self, peer: str, namespace: str) -> bool:
        """Return whether the last exchange showed that a peer ignores the namespace's ACLs."""
        return (peer, namespace) in self._without_acls

    async def respond(self, request: pb.ShareSettingsRequest, reply: pb.ShareSettingsReply) -> None:
        """Merge the settings that a peer has sent, and write the merged settings to `reply`."""
        own_name = self._directory.own_name
        if request.to_cluster != own_name:
            raise Unauthorized(
                f"wrong peer cluster: the cluster at this address is called {own_name}, not"
                f" {request.to_cluster}; correct the peer's address, or register the peer as"
                f" {own_name}"
            )
        peer_of(self._directory.record, request.from_cluster)
        name, theirs = request.name, _read(request.settings)
        if "://" in name and not theirs:
            reply.deleted_created_ms = (await self._marks.get(name)).created_ms
        if "/" not in name:
            await self._refuse_unrelated_tenant(name, request.from_cluster)
        if _is_for_single_topics(name, theirs, own_name):
            merged = await self._merge_for_single_topics(name, theirs)
        else:
            sender = request.from_cluster if "/" in name else ""
            merged = await self._merge(name, theirs, create=True, sender=sender)
        reply.settings.extend(_written(merged))

    def _is_cache_current(self) -> bool:
        return self._store.state is SessionState.CONNECTED and not self._store.silence_s()

    async def _merge(
        self, name: str, theirs: Sequence[Stamped], *, create: bool = False, sender: str = ""
    ) -> list[Stamped]:
        """Merge in the cache, which refuses to write, and in the store if that fails."""
        own_name = self._directory.own_name
        if self._is_cache_current():
            with suppress(MagnetarError):
                return await self._cached_settings.merge(
                    own_name, name, theirs, create=create, sender=sender
                )
        return await self.settings.merge(own_name, name, theirs, create=create, sender=sender)

    async def _refuse_unrelated_tenant(self, tenant: str, peer: str) -> None:
        """Raise InvalidArgument if a peer's tenant might be unrelated to the local tenant of that
        name.

        Merging unrelated tenants would give the peer's tenant administrators access to the local
        tenant's namespaces. The first merge therefore requires that the local tenant allows the
        peer cluster.
        """
        check_name(tenant, "tenant")
        with suppress(NotFound):
            record, _ = await TenantRepository(self._cache).get(tenant)
            if STAMPS in record.unknown_fields and self._is_cache_current():
                return
        with suppress(NotFound):
            record, _ = await TenantRepository(self._store).get(tenant)
            allowed = record.allowed_clusters
            if allowed and peer not in allowed and STAMPS not in record.unknown_fields:
                raise InvalidArgument(
                    f"conflicting tenants: cluster {self._directory.own_name} already has a tenant"
                    f" {tenant} of its own; if both clusters mean the same tenant, add {peer} to"
                    f" the tenant's allowed clusters in cluster {self._directory.own_name}"
                )

    async def _merge_for_single_topics(self, name: str, theirs: list[Stamped]) -> list[Stamped]:
        """Merge a peer cluster's settings for a namespace in which only some topics are replicated.

        The peer's namespace policies are copied only if the namespace does not exist here yet. In
        an existing namespace, those policies would also affect topics that are not replicated.
        """
        own_name = self._directory.own_name
        try:
            return _no_policies(await self._merge(name, _no_policies(theirs)))
        except NotFound:
            first = [one for one in theirs if one.key != CLUSTERS]
            return await self.settings.merge(own_name, name, first, create=True)

    async def _sync_with(self, peer: str, known: _Peer) -> None:
        """Run one round with one peer cluster, and then pause.

        Each setting carries the time of its last change, and the newer value wins. That time is
        assigned when this method first reads the changed value. All settings are therefore read
        before the peer is called, so that an unreachable peer cannot delay the reading.
        """
        began_s, reading_s, problem = self._clock.monotonic_s(), 0.0, ""
        try:
            changes = self._cache.changes(paths.TENANTS, paths.TOPIC_POLICIES)
            if changes != known.changes:
                known.offers = await self._all_offers(peer)
                known.changes = changes
            reading_s = self._clock.monotonic_s() - began_s
            await self._exchange(peer, known.due(), sent=known.sent)
        except MagnetarError as error:
            problem = type(error).__name__
            if problem != known.problem:
                _log.warning("policies cannot be shared with cluster %s: %s", peer, error)
        known.problem = problem
        await self._clock.sleep(min(reading_s * PAUSE_FACTOR, MAX_PAUSE_S))

    async def _all_offers(self, peer: str) -> Offers:
        offers: Offers = {}
        async for tenant in in_turns(await TenantRepository(self._cache).list()):
            for namespace in await NamespaceRepository(self._cache).list(tenant):
                await yield_to_loop()
                with suppress(NotFound):  # deleted meanwhile
                    offers |= await self._offers(self._cache, peer, tenant, namespace)
        return offers

    async def _offers(self, store: MetadataStore, peer: str, tenant: str, namespace: str) -> Offers:
        """Return the settings to send to a peer for one namespace.

        The result covers the tenant, the namespace and its topics. If only some topics of the
        namespace are replicated to the peer, the remaining topics are left out.
        """
        record, _ = await NamespaceRepository(store).get(tenant, namespace)
        policies = PolicyRepository(store)
        topics = await policies.topics(tenant, namespace)
        if peer not in cluster_names(record.policies.get(_CLUSTERS, "")):
            topics = [
                topic
                async for topic in in_turns(topics)
                if peer
                in cluster_names((await policies.get_topic(topic))[0].policies.get(_CLUSTERS, ""))
            ]
            if not topics:
                return {}
        own_name = self._directory.own_name
        offers: Offers = {}
        for name in (tenant, f"{tenant}/{namespace}", *topics):
            await yield_to_loop()
            if store is self._cache:
                with suppress(NotSupported):  # a changed setting needs a new stamp
                    offers[name] = await self._cached_settings.merge(own_name, name)
                    continue
            offers[name] = await self.settings.merge(own_name, name)
        return offers

    async def _exchange(self, peer: str, offers: Offers, *, sent: Offers) -> None:
        """Send each tenant's, namespace's and topic's settings to the peer, and merge its replies.

        If the peer refuses a tenant, that tenant's namespaces and topics are skipped. If the peer
        refuses a namespace or a topic, the exchange continues with the next item. The last refusal
        is raised at the end. Each accepted item moves to the end of `sent`.
        """
        own_name = self._directory.own_name
        refused: dict[str, MagnetarError] = {}
        for name, ours in offers.items():
            sent.pop(name, None)
            if name.split("://", 1)[-1].partition("/")[0] in refused:
                continue
            request = pb.ShareSettingsRequest(
                from_cluster=own_name, to_cluster=peer, name=name, settings=_written(ours)
            )
            try:
                reply = await invoke(
                    self._transport(peer), "ShareSettings", request, pb.ShareSettingsReply
                )
                changes = set(_read(reply.settings)).difference(ours)
                self._without_acls.discard((peer, name))
                if drops_acls(ours, changes):
                    self._without_acls.add((peer, name))
                if changes:
                    is_whole = "/" in name and not _is_for_single_topics(name, ours, peer)
                    await self.settings.merge(
                        own_name, name, sorted(changes), sender=peer if is_whole else ""
                    )
            except (InvalidArgument, InvalidFrame, Unauthorized) as error:
                refused[name] = error
            else:
                sent[name] = ours
        if refused:
            raise refused.popitem()[1]


def _is_for_single_topics(name: str, offered: Iterable[Stamped], receiver: str) -> bool:
    """Return whether `name` is a namespace that is not replicated to the receiver as a whole."""
    listed = clusters_in(next((one for one in offered if one.key == CLUSTERS), None))
    return name.count("/") == 1 and receiver not in listed


def _no_policies(settings: Iterable[Stamped]) -> list[Stamped]:
    return [one for one in settings if not one.key.startswith(POLICY)]


def _written(settings: Iterable[Stamped]) -> list[pb.StampedSetting]:
    return [pb.StampedSetting(**one._asdict()) for one in settings]


def _read(settings: Iterable[pb.StampedSetting]) -> list[Stamped]:
    return [Stamped(one.time_ms, one.cluster, one.key, one.value) for one in settings]
