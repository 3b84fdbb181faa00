"""Keeps the tenants, namespaces and policies of replicated topics alike in all their clusters.

One broker of a cluster offers them to each peer in rounds and merges the answers. An exchange goes
both ways and can be repeated, so it does no harm if two brokers do it for a while.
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
from tenants.shared_settings import CLUSTERS, POLICY, SharedSettings, Stamped, clusters_in

INTERVAL_S: Final = 1.0
PAUSE_FACTOR: Final = 5
"""After reading the settings, a round rests this many times as long, to spare the metadata."""
_CLUSTERS: Final = "replication_clusters"

Offers = dict[str, list[Stamped]]
"""By name, each tenant before its namespaces and those before their topics."""

_log = logging.getLogger(__name__)


class Sharing:
    """`transport` reaches a peer by its name."""

    def __init__(
        self,
        store: MetadataStore,
        directory: PeerDirectory,
        transport: Callable[[str], Transport],
        clock: Clock,
    ) -> None:
        self.settings = SharedSettings(store, clock)
        self._tenants = TenantRepository(store)
        self._namespaces = NamespaceRepository(store)
        self._policies = PolicyRepository(store)
        self._marks = DeletionMarks(store)
        self._directory = directory
        self._transport = transport
        self._clock = clock
        self._problems: dict[str, str] = {}

    async def run(self, is_responsible: Callable[[], bool]) -> None:
        """Each peer has a round of its own, so that a silent one delays no other."""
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
        """Exchange the settings of one namespace now. Raises what went wrong."""
        await self._exchange(peer, await self._offers(peer, tenant, namespace))

    async def respond(self, request: pb.ShareSettingsRequest, reply: pb.ShareSettingsReply) -> None:
        """The peer's side of an exchange."""
        own_name = self._directory.own_name
        if request.to_cluster != own_name:
            raise Unauthorized(
                f"the cluster at this address is called {own_name}, not {request.to_cluster};"
                " check the address, rename that cluster, or register it under its name"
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
        """A tenant that was never shared becomes one with the peer's only if it may use the peer:
        the merge gives the peer's administrators all of its namespaces."""
        check_name(tenant, "tenant")
        with suppress(NotFound):
            record, _ = await self._tenants.get(tenant)
            allowed = record.allowed_clusters
            if allowed and peer not in allowed and STAMPS not in record.unknown_fields:
                raise InvalidArgument(
                    f"{self._directory.own_name} has a tenant {tenant} of its own; if it is the"
                    f" same one, add {peer} to its allowed clusters there"
                )

    async def _merge_for_single_topics(self, name: str, theirs: list[Stamped]) -> list[Stamped]:
        """The namespace is not replicated as a whole. Its policies also govern topics that are
        this cluster's alone, so they are taken only to create it."""
        own_name = self._directory.own_name
        try:
            return _no_policies(await self.settings.merge(own_name, name, _no_policies(theirs)))
        except NotFound:
            first = [one for one in theirs if one.key != CLUSTERS]
            return await self.settings.merge(own_name, name, first, create=True)

    async def _sync_with(self, peer: str) -> None:
        """Stamps everything first, so that changes get their time while the peer is away too."""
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
        """All topics' policies of a replicated namespace; in another, those of its replicated
        topics."""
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
        """A record that one side cannot take does not keep the others from crossing, except that a
        tenant holds back its namespaces and topics."""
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
                if changes := set(_read(reply.settings)).difference(ours):
                    is_whole = "/" in name and not _is_for_single_topics(name, ours, peer)
                    await self.settings.merge(
                        own_name, name, sorted(changes), sender=peer if is_whole else ""
                    )
            except (InvalidArgument, InvalidFrame, Unauthorized) as error:
                refused[name] = error
        if refused:
            raise refused.popitem()[1]


def _is_for_single_topics(name: str, offered: Iterable[Stamped], receiver: str) -> bool:
    """Whether this is a namespace that is not replicated as a whole to the receiver."""
    listed = clusters_in(next((one for one in offered if one.key == CLUSTERS), None))
    return name.count("/") == 1 and receiver not in listed


def _no_policies(settings: Iterable[Stamped]) -> list[Stamped]:
    return [one for one in settings if not one.key.startswith(POLICY)]


def _written(settings: Iterable[Stamped]) -> list[pb.StampedSetting]:
    return [pb.StampedSetting(**one._asdict()) for one in settings]


def _read(settings: Iterable[pb.StampedSetting]) -> list[Stamped]:
    return [Stamped(one.time_ms, one.cluster, one.key, one.value) for one in settings]
