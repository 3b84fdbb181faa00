"""A watcher of the topics of a namespace."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from broker.cluster.catalog.namespace_watch import TopicWatcher
from broker.cluster.catalog.topic_catalog import CatalogTopic
from magnetar.errors import MagnetarError
from magnetar.topic import TopicName
from tests.broker.world import Node
from tests.support.waiting import eventually

NAMESPACE = "public/default"
ANY = "persistent://public/default/.*"


@dataclass
class Watching:
    """The topic lists that a watcher received, in order."""

    reports: list[dict[str, int]] = field(default_factory=list)
    ended: list[MagnetarError] = field(default_factory=list)
    watcher: TopicWatcher = None  # type: ignore[assignment]

    @classmethod
    async def open(
        cls, node: Node, pattern: str = "", topics: Sequence[str] = (), namespace: str = NAMESPACE
    ) -> Watching:
        made = cls()
        made.watcher = await node.broker.parts.topic_watches.open(
            namespace, pattern, topics, made._record, made.ended.append
        )
        return made

    def _record(self, topics: list[CatalogTopic]) -> None:
        self.reports.append({topic.name: topic.partitions for topic in topics})

    async def sees(self, expected: dict[str, int]) -> None:
        await eventually(lambda: bool(self.reports) and self.reports[-1] == expected)


def named(local: str) -> TopicName:
    return TopicName.parse(local)


def full(local: str) -> str:
    return named(local).full
