"""Keeps the keys of a resized topic in order at a peer (Z4).

A link sends one layout epoch at a time. When the peer has confirmed the earlier epochs in all
partitions, it is asked to start an epoch of its own, so its marks separate the same messages.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from broker.topic.log.epoch_gate import EpochGate, EpochWait
from broker.topic.log.log_reader import LogReader
from broker.topic.replication.link import TopicShape
from broker.topic.replication.replica import Replica
from broker.topic.replication.routes import ReplicationRoute
from broker.topic.state.origin_map import cluster_of
from magnetar.errors import MagnetarError
from magnetar.links.backoff import Backoff
from magnetar.topic import TopicName
from metadata.layouts import LayoutMark, Versions
from metadata.partitioned_topics import PartitionedTopicRecord


async def shape_of(replica: Replica, versions: Versions = ()) -> TopicShape:
    """Return what a peer needs to know of the topic, with these versions in its layout."""
    base = TopicName.parse(replica.topic.name).base
    record = await replica.site.topic_record(base)
    if not isinstance(record, PartitionedTopicRecord):
        return TopicShape(base.full, 0, dict(record.properties))
    layout = record.layout and replace(record.layout, versions=versions)
    return TopicShape(base.full, record.partitions, dict(record.properties), layout)


WAITS_FOR_RESIZE: Final = "messages from after a resize wait for the earlier ones"


class LayoutOrder:
    """Decides when one link passes the marks of its partition."""

    def __init__(
        self, replica: Replica, route: ReplicationRoute, reader: LogReader, wake: Callable[[], None]
    ) -> None:
        self._replica = replica
        self._route = route
        self._wake = wake
        self._gate = EpochGate(replica.log, reader)
        self._wait: EpochWait | None = None
        # One partition tells the peer of a resize even if no message follows.
        self._is_first = TopicName.parse(replica.topic.name).partition == 0
        self.refresh()

    def refresh(self) -> None:
        self._gate.refresh(is_on=True)

    def check(self, confirmed_ordinal: int) -> None:
        """Start to wait for the other partitions, if this one has sent its earlier epochs."""
        mark = self._gate.reached(with_messages=not self._is_first)
        if mark is not None and confirmed_ordinal >= mark.ordinal and not self._gate.is_waiting:
            self._wait = EpochWait(self._replica.topic.name, mark.epoch, peer=self._route.peer)
            self._gate.pass_after(mark, partial(self._share, mark, self._wait), self._wake)

    @property
    def waiting(self) -> str:
        """The reason why a mark holds back the next messages, or ""."""
        if not self._gate.is_waiting or self._wait is None or not self._wait.reason:
            return ""
        return f"{WAITS_FOR_RESIZE}: {self._wait.reason}"

    def close(self) -> None:
        self._gate.close()

    async def _share(self, mark: LayoutMark, wait: EpochWait) -> None:
        versions = shared_versions(self._replica, self._route, mark)
        await share_versions(self._replica, self._route.peer, wait, versions)


def named_versions(replica: Replica, mark: LayoutMark) -> dict[str, int]:
    """Return a mark's versions, with this cluster's under its name."""
    named: dict[str, int] = {}
    for cluster, version in mark.versions:
        name = cluster or replica.site.peers.own_name
        named[name] = max(named.get(name, 0), version)
    return named


def shared_versions(replica: Replica, route: ReplicationRoute, mark: LayoutMark) -> Versions:
    """Return the versions of a mark that the peer does not get from a third cluster.

    A compacted topic keeps values from all epochs, so it also passes on the resizes of the peer
    itself and of former clusters. Any topic passes on those of a cluster whose messages it relays.
    """
    check = replica.state.cursors[route.peer].check
    relayed = {*map(cluster_of, check.origins if check else ())} - {route.peer}

    def is_shared(name: str) -> bool:
        if name == replica.site.peers.own_name or route.carries(name) or name in relayed:
            return True
        return replica.is_compacted and (name == route.peer or not replica.lists(name))

    return tuple(one for one in named_versions(replica, mark).items() if is_shared(one[0]))


async def share_versions(replica: Replica, peer: str, wait: EpochWait, versions: Versions) -> None:
    """Wait until the peer has the earlier epochs of all partitions, and then give it a mark."""
    site = replica.site
    await site.until_reached(wait)
    backoff = Backoff(site.random, max_s=replica.limits.retry_max_s)
    while True:
        try:
            shape = await shape_of(replica, versions)
            # A link adds the partitions that it needs. This must not bring back deleted ones.
            return await site.dialer.share_layout(peer, shape._replace(partitions=0))
        except MagnetarError as error:
            wait.reason = f"cannot resize the topic in cluster {peer}: {error}"
        await replica.clock.sleep(backoff.next_s())
