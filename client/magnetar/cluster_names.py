"""Lists of cluster names, as a policy or a message gives them for replication."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from magnetar.errors import InvalidArgument

DEFAULT_CLUSTER: Final = "standalone"
"""A cluster's name until it is renamed, as in a standalone Pulsar."""
CLUSTERS_PROPERTY: Final = "magnetar.replication_clusters"
"""The property of a message that goes only to some clusters."""
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


def cluster_names(given: object) -> tuple[str, ...]:
    """The distinct names in a list, or in a text with commas, in their order. Raises
    InvalidArgument."""
    if isinstance(given, str):
        given = given.replace(",", " ").split()
    if not isinstance(given, Iterable):
        raise InvalidArgument(f"name clusters as in east,west, not as {given!r}")
    names = list(given)
    for name in names:
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise InvalidArgument(
                f"{name!r} is not a cluster name; use up to 63 letters, digits, '-', '_' and '.'"
            )
    return tuple(dict.fromkeys(names))


def with_clusters(
    properties: Mapping[str, str] | None, clusters: Iterable[str] | None
) -> Mapping[str, str] | None:
    """The properties of a message for these clusters; None means all. Raises InvalidArgument."""
    if clusters is None:
        return properties
    return {**(properties or {}), CLUSTERS_PROPERTY: ",".join(cluster_names(clusters))}
