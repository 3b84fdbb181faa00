"""Shows who the producers and consumers in a topic's statistics are."""

from typing import TYPE_CHECKING

from magnetar.admin.connection_values import ClientInfo, ConnectionList
from magnetar.cli.printing import line, table

if TYPE_CHECKING:
    from magnetar.admin.topic_values import ProducerStats, TopicStats


def client_columns(client: ClientInfo | None) -> dict[str, str]:
    """Return the columns for a client. They are empty if it is unknown or hidden."""
    one = client or ClientInfo("", "")
    app = one.app_version and f"app {one.app_version}"
    return {
        "user": one.user,
        "address": one.address,
        "client": " ".join(filter(None, (one.client_id, one.library, app))),
        "connection": one.connection_id,
    }


def producers_by_client(stats: TopicStats) -> list[tuple[ProducerStats, dict[str, int]]]:
    """Return the producers, each with a column for its partition if the topic has any.

    A producer has a row in each partition. The rows of one process stay together.
    """
    if not stats.partitions:
        return [(producer, {}) for producer in stats.producers]
    rows = [
        (producer, {"partition": number})
        for number, partition in enumerate(stats.partitions)
        for producer in partition.producers
    ]
    return sorted(rows, key=lambda row: row[0].client.client_id if row[0].client else "")


def print_publishers(found: ConnectionList) -> None:
    rows = ({"protocol": one.protocol, **client_columns(one.client)} for one in found.connections)
    table(rows, "")
    if more := found.page.matching - len(found.connections):
        line(f"{more:,} more; see `magnetar admin connections list --topic`")
    for name, reason in sorted(found.page.unanswered.items()):
        line(f"the list is incomplete: broker {name}: {reason}")
