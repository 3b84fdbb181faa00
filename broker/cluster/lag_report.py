"""Writes the replication lag of a broker's topics to the metadata, for `cluster health`."""

from contextlib import suppress
from typing import Final

from broker.cluster.ownership.topic_registry import TopicRegistry
from magnetar.errors import MetadataError
from magnetar.ids import BrokerId
from magnetar.runtime.clock import Clock
from metadata.replication_lag import LagReports, PeerLag, by_peer
from serverlib.in_turns import in_turns

INTERVAL_S: Final = 5.0


async def report_lag(
    reports: LagReports, broker_id: BrokerId, registry: TopicRegistry, clock: Clock
) -> None:
    """Periodically write this broker's replication lag to the metadata store, until cancelled.

    Nothing is written if no topic is replicated.
    """
    written: list[PeerLag] = []
    while True:
        await clock.sleep(INTERVAL_S)
        lags = by_peer(
            [
                PeerLag(
                    one.cluster,
                    one.backlog_messages,
                    one.backlog_bytes,
                    one.pending_acknowledgements,
                    round(one.backlog_seconds),
                    one.waiting and f"{topic.name}: {one.waiting}",
                )
                async for topic in in_turns(registry.all())
                if topic.policies.replication_clusters
                for one in topic.replication.peers()
            ]
        )
        if lags or written:
            with suppress(MetadataError):
                await reports.write(broker_id, lags)
                written = lags
