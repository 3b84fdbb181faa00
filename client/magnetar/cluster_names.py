"""Lists of the clusters to replicate to, as given in a policy or a message."""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from magnetar.errors import InvalidArgument

DEFAULT_CLUSTER: Final = "standalone"
"""The name of a cluster that has not been renamed. A standalone Pulsar uses the same name."""
CLUSTERS_PROPERTY: Final = "magnetar.replication_clusters"
"""The message property that restricts replication to the listed clusters."""
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


def cluster_names(given: object) -> tuple[str, ...]:
    """Return the distinct cluster names in a list or a comma-separated string, in order.

    Raises InvalidArgument if a name is invalid.
    """
    if isinstance(given, str):
        given = given.replace(",", " ").split()
    if not isinstance(given, Iterable):
        raise InvalidArgument(f"invalid list of clusters {given!r}; write names such as east,west")
    names = list(given)
    for name in names:
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise InvalidArgument(
                f"invalid cluster name {name!r}; use up to 63 letters, digits, '-', '_' and '.'"
            )
    return tuple(dict.fromkeys(names))


def with_clusters(
    properties: Mapping[str, str] | None, clusters: Iterable[str] | None
) -> Mapping[str, str] | None:
    """Return a message's properties, plus the property that lists its replication clusters.

    If `clusters` is None, the message is replicated to all clusters and no property is added.
    Raises InvalidArgument if a cluster name is invalid.
    """
    if clusters is None:
        return properties
    return {**(properties or {}), CLUSTERS_PROPERTY: ",".join(cluster_names(clusters))}
