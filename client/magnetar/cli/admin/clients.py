"""Shows who the producers and consumers in a topic's statistics are."""

from __future__ import annotations

from magnetar.admin.connection_values import ClientInfo, ConnectionList
from magnetar.cli.printing import line, table


def client_columns(client: ClientInfo | None) -> dict[str, str]:
    """Return the columns for a client. They are empty if it is unknown or hidden."""
    one = client or ClientInfo("", "")
    return {
        "user": one.user,
        "address": one.address,
        "client": " ".join(filter(None, (one.client_id, one.library))),
        "connection": one.connection_id,
    }


def print_publishers(found: ConnectionList) -> None:
    rows = ({"protocol": one.protocol, **client_columns(one.client)} for one in found.connections)
    table(rows, "")
    if more := found.page.matching - len(found.connections):
        line(f"{more:,} more; see `magnetar admin connections list --topic`")
    for name, reason in sorted(found.page.unanswered.items()):
        line(f"the list is incomplete: broker {name}: {reason}")
