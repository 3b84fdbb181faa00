"""Finds out whether a broker or bookie would start, without opening its ports or its data.

The hidden option `--check` of both commands runs this, and prints the `Server` as JSON.
"""

import os
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any

from bookie.settings import BookieSettings
from magnetar.errors import InvalidArgument, NotSupported
from magnetar.ids import BookieId
from magnetar.runtime.clock import SystemClock
from magnetar.setting import with_settings
from metadata.cluster import read_cluster
from metadata.minimum_level import why_too_old
from metadata.store import MetadataStore
from server.parts import Broker, broker_settings
from server.security import Security
from server.storage_parts import Bookie, saved_bookie_id


@dataclass(frozen=True, slots=True)
class Server:
    """A server's identity, and the options with which it reaches the metadata."""

    kind: str
    id: str
    options: dict[str, Any]

    def session(self) -> AbstractAsyncContextManager[MetadataStore]:
        security = Security.of(self.options)
        return security.session(self.options["metadata"], security.load_tls())


async def check_start(server: Broker | Bookie, metadata_credentials: str) -> Server:
    """Raise the error with which the server would end, or for which it would wait."""
    security, is_broker = server.security, isinstance(server, Broker)
    name = broker_settings(server).broker_id if isinstance(server, Broker) else _check_data(server)
    known_as = server.advertised or server.listen
    tls = security.load_tls(known_as, calls_peers=True, uses_grpc=is_broker)
    async with security.server_session(server.metadata_url, tls, server.session_timeout_s) as store:
        await read_cluster(store)
        if reason := await why_too_old(store, SystemClock()):
            raise NotSupported(reason)
        with security.guard(store, tls, None):  # loads the keys, users and plugins
            pass
    files = {
        "metadata_credentials": metadata_credentials,
        "tls_certificate": security.tls.certificate,
        "tls_key": security.tls.key,
        "tls_trust_certs": security.tls.trust_certs,
        "tls_client_certificate": security.tls.client_certificate,
        "tls_client_key": security.tls.client_key,
    }
    options = {key: path and os.path.abspath(path) for key, path in files.items()}
    reach = {"metadata": server.metadata_url, "plain_storage": security.plain_storage}
    return Server("broker" if is_broker else "bookie", name, {**options, **reach})


def _check_data(bookie: Bookie) -> str:
    """Check a bookie's settings and folder, and return its id."""
    name = BookieId(bookie.bookie_id or saved_bookie_id(bookie.data))
    with_settings(BookieSettings(bookie_id=name, listen=bookie.listen), bookie.settings)
    if bookie.data.exists() and not os.access(bookie.data, os.W_OK):
        raise InvalidArgument(f"cannot use {bookie.data} as data folder: it is not writable")
    return name
