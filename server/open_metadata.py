"""Keeps a server that enforces access control from starting on metadata that everybody can read.

The metadata has the cluster key, with which anybody could act as any client.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Final

from magnetar.errors import InvalidArgument, Unauthorized
from metadata.open import SERVED_PREFIX, ZOOKEEPER_TLS_PREFIX
from metadata.store import MetadataStore

_CLOSE_ZOOKEEPER: Final = (
    "give ZooKeeper a login, start all brokers and bookies with --metadata-credentials FILE,"
    " run `magnetar cluster protect`"
)
_CLOSE_SERVED: Final = (
    "start `magnetar metadata` with --metadata-credentials FILE and --access-control enforce, give"
    " all brokers and bookies the same file"
)


def require_login(url: str) -> None:
    """Raise InvalidArgument for a server without a login, unless a certificate may admit it.

    This check comes before the first session, which would create an open chroot.
    """
    if not url.startswith(ZOOKEEPER_TLS_PREFIX):
        raise _refusal(f"this server has no login for the metadata at {url}", url)


async def require_closed(
    url: str,
    store: MetadataStore,
    without_login: Callable[[], AbstractAsyncContextManager[MetadataStore]],
) -> None:
    """Raise InvalidArgument if the metadata admits clients that do not log in."""
    if url.startswith(SERVED_PREFIX):
        try:
            async with without_login():
                is_open = True
        except Unauthorized:
            is_open = False
    else:
        from metadata.zookeeper.acls import admits_everybody
        from metadata.zookeeper.store import ZooKeeperStore

        assert isinstance(store, ZooKeeperStore)
        is_open = await admits_everybody(store)
    if is_open:
        raise _refusal(f"everybody can read the metadata at {url}", url)


def _refusal(problem: str, url: str) -> InvalidArgument:
    remedy = _CLOSE_SERVED if url.startswith(SERVED_PREFIX) else _CLOSE_ZOOKEEPER
    return InvalidArgument(
        f"cannot enforce access control: {problem}, and whoever reads the cluster key there can act"
        f" as any client; to close the metadata, {remedy}, and then run `magnetar cluster"
        " rotate-key` (see docs/operating/access_control.md#close-the-metadata); if only the"
        " cluster's servers can reach the metadata, add --allow-open-metadata instead"
    )
