"""Starts and stops the servers that store data: a bookie and a metadata server.

They are apart from `parts` so that they start without importing `broker.node`, which is slow.
"""

import asyncio
import random
import secrets
import socket
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    closing,
)
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from bookie.http import BookieHttp
from bookie.identity import name_on_disk, repair_cookie
from bookie.node import BookieNode
from bookie.rocks_index import RocksIndex
from bookie.settings import BookieSettings
from broker.peers.directory import PeerDirectory
from magnetar.enums import AccessControlMode
from magnetar.errors import InvalidArgument
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock, SystemClock
from magnetar.runtime.file_sync import make_folder
from magnetar.runtime.network import Address, Network
from magnetar.runtime.small_files import unreadable
from magnetar.setting import Number, with_settings
from metadata.bookies import BookieRepository
from metadata.credentials import passwords_only
from metadata.embedded.store import EmbeddedStore
from metadata.key_rotation import following_keys
from metadata.limits import MetadataLimits
from metadata.served.client import MetadataServer
from metadata.store import MetadataStore
from server.advertised import warn_if_loopback
from server.configuration import BOOKIE_IN_STANDALONE
from server.memory_limit import default_memory_budget
from server.metadata_http import MetadataHttp
from server.process import end_process
from server.security import Security
from server.waiting import session_when_available
from serverlib.http_server import UNGUARDED, PortGuard
from serverlib.runtime.file_disk import FileDisk, write_durably
from serverlib.runtime.tcp import TcpNetwork

_ID_FILE: Final = "bookie-id"

Settings = Mapping[str, Number]
"""The settings that an operator changed, by their keys in `server.configuration`."""


@dataclass(frozen=True, slots=True)
class Bookie:
    """The options of a bookie.

    If `bookie_id` is empty, an id is generated at the first start and kept in the data folder.
    """

    metadata_url: str
    session_timeout_s: float
    data: Path
    listen: Address
    admin_listen: Address | None
    advertised: Address | None = None
    bookie_id: str = ""
    rack: str = ""
    accept_loss: bool = False
    only_copy: bool = False
    settings: Settings = field(default_factory=dict)
    prefix: str = ""
    """The prefix of the bookie's keys in `settings`. A standalone server uses it to tell bookie
    settings from broker settings.
    """
    security: Security = field(default_factory=Security)


def data_folder(path: Path) -> Path:
    """Create a missing folder so that other users cannot read its messages or the cluster key."""
    try:
        make_folder(path, 0o770)
    except OSError as error:
        raise InvalidArgument(f"cannot use {path} as data folder: {error.strerror}") from error
    return path


def saved_bookie_id(data: Path) -> str:
    """Return the id that was generated for the bookie with this folder, or else ""."""
    file = data / _ID_FILE
    try:
        return file.read_text("utf-8-sig", errors="replace").strip()
    except FileNotFoundError, NotADirectoryError:
        return ""
    except OSError as error:
        raise unreadable(file, error, "delete it, and the id is taken from the cookie") from error


async def _bookie_id(data: Path, disk: FileDisk, store: MetadataStore) -> BookieId:
    """Return the bookie's stored id, or generate a new id.

    The id is stored both in the id file and in the cookie on the bookie's disk. A damaged copy is
    restored from the intact copy.
    """
    if saved := saved_bookie_id(data):
        await repair_cookie(disk, BookieRepository(store), BookieId(saved))
    name = name_on_disk(disk) or saved or f"bookie-{secrets.token_hex(4)}"
    if name != saved:
        write_durably(data / _ID_FILE, f"{name}\n".encode())
    return BookieId(name)


@asynccontextmanager
async def _running_bookie(
    settings: Bookie,
    store: MetadataStore,
    network: Network,
    clock: Clock,
    guard: PortGuard = UNGUARDED,
) -> AsyncIterator[BookieNode]:
    data = data_folder(settings.data)
    with closing(FileDisk(data_folder(data / "log"))) as disk:
        own = with_settings(
            BookieSettings(
                bookie_id=BookieId(settings.bookie_id) or await _bookie_id(data, disk, store),
                listen=settings.listen,
                advertised=settings.advertised,
                admin_listen=settings.admin_listen,
                rack=settings.rack or socket.gethostname(),
                accept_loss=settings.accept_loss,
                only_copy=settings.only_copy,
                runs_repair=not settings.only_copy,
            ),
            settings.settings,
            settings.prefix,
        )
        budget_bytes = own.limits.memory_budget_bytes or default_memory_budget(
            servers=2 if settings.prefix else 1
        )
        explicit_keys = frozenset(
            key.removeprefix(settings.prefix)
            for key in settings.settings
            if key.startswith(settings.prefix)
        )
        limits = replace(own.limits, memory_budget_bytes=budget_bytes, explicit_keys=explicit_keys)
        own = replace(own, limits=limits)
        index = RocksIndex(data_folder(data / "index"), budget_bytes, only_copy=settings.only_copy)
        node = BookieNode(
            settings=own,
            store=store,
            network=network,
            disk=disk,
            index=index,
            clock=clock,
            random_=random.SystemRandom(),
            on_fatal=end_process,
            admin=lambda node: BookieHttp(node, guard),
            cpu_s=time.process_time,
        )
        peers = PeerDirectory(store, clock)
        node.cluster_name = lambda: peers.own_name
        watch = asyncio.create_task(peers.run(), name="cluster name")
        try:
            await node.start()
            yield node
        finally:
            watch.cancel()
            await node.stop()
            node.storage.index.close()


@asynccontextmanager
async def serve_metadata(
    data: Path,
    listen: Address,
    admin_listen: Address | None,
    settings: Settings | None = None,
    security: Security | None = None,
) -> AsyncIterator[str]:
    """Run a metadata server for the processes of one machine."""
    security, settings = security or Security(), settings or {}
    mode, tls = security.access.mode, security.load_tls()
    logins, names = passwords_only(security.logins), security.access.host_names(listen)
    if mode is not AccessControlMode.OFF and not security.logins:
        raise InvalidArgument(
            f"--access-control {mode} needs --metadata-credentials, a file with the logins of"
            " brokers and bookies"
        )
    async with AsyncExitStack() as stack:
        store = EmbeddedStore.open(data_folder(data), on_fatal=end_process)
        stack.push_async_callback(store.close)
        guard = stack.enter_context(security.guard(store.open_session(), tls, names))
        server = MetadataServer(
            store,
            TcpNetwork(tls=tls),
            end_process,
            with_settings(MetadataLimits(), settings),
            logins=logins,
            enforce=mode is not AccessControlMode.LOG,
        )
        stack.push_async_callback(server.stop)
        address = await server.start(listen)
        if admin_listen is not None:
            admin = MetadataHttp(store, guard)
            stack.push_async_callback(admin.stop)
            await admin.start(admin_listen)
        yield f"magnetar metadata ready on {address}"


@asynccontextmanager
async def serve_bookie(settings: Bookie) -> AsyncIterator[str]:
    """Run a bookie."""
    security, clock = settings.security, SystemClock()
    tls = security.load_tls(settings.advertised or settings.listen, calls_peers=True)
    names = security.access.host_names(settings.listen, settings.advertised)
    session = session_when_available(
        lambda: security.server_session(settings.metadata_url, tls, settings.session_timeout_s),
        clock,
        settings.admin_listen,
        names,
        tls,
    )
    async with session as store:
        with security.guard(store, tls, names) as guard:
            async with (
                _running_bookie(settings, store, TcpNetwork(tls=tls), clock, guard) as node,
                following_keys(store, node.keys, f"bookie {node.settings.bookie_id}", clock),
            ):
                warn_if_loopback(node.address, settings.metadata_url)
                yield f"magnetar bookie {node.settings.bookie_id} ready on {node.address}"


def running_only_bookie(
    data: Path, store: MetadataStore, settings: Settings | None = None, accept_loss: bool = False
) -> AbstractAsyncContextManager[BookieNode]:
    """Run the bookie of the standalone whose data folder this is."""
    bookie = Bookie(
        metadata_url="",
        session_timeout_s=0,
        data=data / "bookie",
        listen=Address("127.0.0.1", 0),
        admin_listen=None,
        only_copy=True,
        accept_loss=accept_loss,
        settings=settings or {},
        prefix=BOOKIE_IN_STANDALONE,
    )
    return _running_bookie(bookie, store, TcpNetwork(), SystemClock())
