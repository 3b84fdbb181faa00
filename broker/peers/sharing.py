"""Synchronizes the tenants, namespaces and policies of replicated topics between clusters.

One broker of a cluster periodically sends these settings to each peer and merges the responses. An
exchange works in both directions and is idempotent, so it does no harm if two brokers run exchanges
for a while.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from broker.peers.directory import PeerDirectory
from magnetar.admin.transport import Transport, invoke
from magnetar.cluster_names import cluster_names
from magnetar.errors import InvalidArgument, InvalidFrame, MagnetarError, NotFound, Unauthorized
from magnetar.runtime.clock import Clock
from magnetar.topic import check_name
from magnetar.wire import admin_pb2 as pb
from metadata.deletion_marks import STAMPS, DeletionMarks
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository, PolicyRepository, TenantRepository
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
store.
"""
_CLUSTERS: Final = "replication_clusters"

Offers = dict[str, list[Stamped]]
"""The timestamped settings to send to a peer cluster, keyed by tenant, namespace or topic name.

A tenant precedes its namespaces, which precede their topics.
"""

_log = logging.getLogger(__name__)


class Sharing:
    """Synchronizes tenants, namespaces and policies with the peer clusters.

    `transport` returns the connection to a named peer.
    """

    def __init__(
        self,
        store: MetadataStore,
        directory: PeerDirectory,
        transport: Callable[[str], Transport],
        clock: Clock,
        level: Callable[[], int],
    ) -> None:
        self.settings = SharedSettings(store, clock, level)
        self._tenants = TenantRepository(store)
        self._namespaces = NamespaceRepository(store)
        self._policies = PolicyRepository(store)
        self._marks = DeletionMarks(store)
        self._directory = directory
        self._transport = transport
        self._clock = clock
        self._problems: dict[str, str] = {}
        self._without_acls: set[tuple[str, str]] = set()

    async def run(self, is_responsible: Callable[[], bool]) -> None:
        """Exchange settings periodically while `is_responsible` returns True, until cancelled.

        Each peer has its own task, so that an unresponsive peer does not delay exchanges with other
        peers.
        """
        running: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                running = {peer: task for peer, task in running.items() if not task.done()}
                for peer in self._directory.names:
                    if peer not in running and is_responsible():
                        running[peer] = tasks.create_task(
                            self._sync_with(peer), name=f"sharing {peer}"
                        )
                await self._clock.sleep(INTERVAL_S)

    async def share(self, peer: str, tenant: str, namespace: str) -> None:
        """Exchange the settings of one namespace with a peer now. Raises if the exchange fails."""
        await self._exchange(peer, await self._offers(peer, tenant, namespace))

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
            merged = await self.settings.merge(own_name, name, theirs, create=True, sender=sender)
        reply.settings.extend(_written(merged))

    async def _refuse_unrelated_tenant(self, tenant: str, peer: str) -> None:
        """Raise InvalidArgument if a peer's tenant might be unrelated to the local tenant of that
        name.

        Merging unrelated tenants would give the peer's tenant administrators access to the local
        tenant's namespaces. The first merge therefore requires that the local tenant allows the
        peer cluster.
        """
        check_name(tenant, "tenant")
        with suppress(NotFound):
            record, _ = await self._tenants.get(tenant)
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
            return _no_policies(await self.settings.merge(own_name, name, _no_policies(theirs)))
        except NotFound:
            first = [one for one in theirs if one.key != CLUSTERS]
            return await self.settings.merge(own_name, name, first, create=True)

    async def _sync_with(self, peer: str) -> None:
        """Exchange all replicated settings with one peer cluster, and then pause.

        Each setting carries the time of its last change, and the newer value wins. That time is
        assigned when this method first reads the changed value. All settings are therefore read
        before the peer is called, so that an unreachable peer cannot delay the reading.
        """
        began_s, reading_s, problem = self._clock.monotonic_s(), 0.0, ""
        try:
            offers: Offers = {}
            for tenant in await self._tenants.list():
                for namespace in await self._namespaces.list(tenant):
                    with suppress(NotFound):  # deleted meanwhile
                        offers |= await self._offers(peer, tenant, namespace)
            reading_s = self._clock.monotonic_s() - began_s
            await self._exchange(peer, offers)
        except MagnetarError as error:
            problem = type(error).__name__
            if problem != self._problems.get(peer):
                _log.warning("policies cannot be shared with cluster %s: %s", peer, error)
        self._problems[peer] = problem
        await self._clock.sleep(reading_s * PAUSE_FACTOR)

    async def _offers(self, peer: str, tenant: str, namespace: str) -> Offers:
        """Return the settings to send to a peer for one namespace.

        The result covers the tenant, the namespace and its topics. If only some topics of the
        namespace are replicated to the peer, the remaining topics are left out.
        """
        record, _ = await self._namespaces.get(tenant, namespace)
        topics = await self._policies.topics(tenant, namespace)
        if peer not in cluster_names(record.policies.get(_CLUSTERS, "")):
            topics = [
                topic
                for topic in topics
                if peer
                in cluster_names(
                    (await self._policies.get_topic(topic))[0].policies.get(_CLUSTERS, "")
                )
            ]
            if not topics:
                return {}
        return {
            name: await self.settings.merge(self._directory.own_name, name)
            for name in (tenant, f"{tenant}/{namespace}", *topics)
        }

    async def _exchange(self, peer: str, offers: Offers) -> None:
        """Send each tenant's, namespace's and topic's settings to the peer, and merge its replies.

        If the peer refuses a tenant, that tenant's namespaces and topics are skipped. If the peer
        refuses a namespace or a topic, the exchange continues with the next item. The last refusal
        is raised at the end.
        """
        own_name = self._directory.own_name
        refused: dict[str, MagnetarError] = {}
        for name, ours in offers.items():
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
