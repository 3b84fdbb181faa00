"""Opens a metadata store by its URL."""

import ssl
from collections.abc import Callable
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address, Network
from metadata.credentials import ZooKeeperLogins, passwords_only
from metadata.embedded.store import DEFAULT_SESSION_TIMEOUT_S
from metadata.store import MetadataStore

ZOOKEEPER_PREFIX: Final = "zk://"
ZOOKEEPER_TLS_PREFIX: Final = "zk+tls://"
ZOOKEEPER_PORT: Final = 2181
SERVED_PREFIX: Final = "served://"
SERVED_PORT: Final = 2180


async def open_store(
    url: str,
    *,
    network: Network,
    clock: Clock,
    session_timeout_s: float = DEFAULT_SESSION_TIMEOUT_S,
    logins: ZooKeeperLogins = (),
    tls: Callable[[], ssl.SSLContext] = ssl.create_default_context,
) -> MetadataStore:
    """Open a session with the metadata store at `url`.

    The URL is `zk://host:port[,host:port][/chroot]`, the same with `zk+tls://`, or
    `served://host:port`. `tls` is used only for `zk+tls://`, while a served store uses the TLS
    settings of `network`. Raises InvalidArgument for any other URL, ConnectionFailed if no server
    responds, and Unauthorized if the login is refused.
    """
    if url.startswith((ZOOKEEPER_PREFIX, ZOOKEEPER_TLS_PREFIX)):
        hosts, separator, chroot = url.partition("://")[2].partition("/")
        servers = [_address(url, host, ZOOKEEPER_PORT) for host in hosts.split(",")]
        from metadata.zookeeper.store import ZooKeeperStore

        chroot = (separator + chroot).rstrip("/")
        return await ZooKeeperStore.connect(
            ",".join(map(str, servers)),
            chroot,
            session_timeout_s,
            clock=clock,
            logins=logins,
            tls=tls if url.startswith(ZOOKEEPER_TLS_PREFIX) else None,
        )
    if url.startswith(SERVED_PREFIX):
        from metadata.served.client import ServedStore

        address = _address(url, url.removeprefix(SERVED_PREFIX).rstrip("/"), SERVED_PORT)
        return await ServedStore.connect(
            network, address, clock, session_timeout_s, *passwords_only(logins)[:1]
        )
    raise InvalidArgument(
        f"invalid metadata URL {url!r}; use zk://host:port[,host:port][/chroot], zk+tls://… or"
        " served://host:port"
    )


def _address(url: str, text: str, default_port: int) -> Address:
    try:
        return Address.parse(text, default_port)
    except ValueError as error:
        raise InvalidArgument(f"invalid metadata URL {url!r}: {error}") from None
