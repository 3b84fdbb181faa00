"""Starts and stops a broker or a standalone server. `storage_parts` has the other servers.

Each `serve_*` function is a context manager. It starts the components in order, yields a message
that announces readiness, and stops the components on exit. Read `serve_standalone` first for an
overview of a whole cluster.
"""

import logging
import random
import secrets
import socket
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
)
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from bookie.metrics import BookieMetrics
from bookie.node import BookieNode
from bookie.rocks_index import discard_unflushed
from broker.node import BrokerNode
from broker.settings import BrokerSettings
from magnetar.ids import BrokerId
from magnetar.runtime.clock import Clock, SystemClock
from magnetar.runtime.network import Address, Network
from magnetar.runtime.small_files import is_present
from magnetar.setting import with_settings
from metadata.cluster import initialize_cluster
from metadata.embedded.store import EmbeddedStore
from metadata.key_rotation import following_keys
from metadata.restorations import Restorations
from metadata.store import MetadataStore
from server.advertised import warn_if_loopback
from server.busy_time import BusyTime
from server.folder_identity import is_copy, renew_identity
from server.interfaces import boot_id
from server.memory_limit import default_memory_budget, resident_bytes
from server.object_stores import ObjectStores
from server.process import end_process
from server.security import Security
from server.storage_parts import Settings, data_folder, running_only_bookie
from server.waiting import session_when_available
from serverlib.runtime.file_disk import write_durably
from serverlib.runtime.folder_store import FolderStore
from serverlib.runtime.ports import cannot_listen, open_sockets
from serverlib.runtime.tcp import TcpNetwork
from serverlib.runtime.tls import Tls
from tenants.policies import TopicPolicies

STANDALONE_POLICIES: Final = TopicPolicies(ensemble_size=1, write_quorum=1, ack_quorum=1)
"""The default policies of a standalone server, which has one bookie and so keeps one copy."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Standalone:
    """The options of a standalone server. `data` holds both the metadata and the bookie's files."""

    data: Path
    listen: Address
    admin_listen: Address
    advertised: Address | None = None
    accept_loss: bool = False
    settings: Settings = field(default_factory=dict)
    security: Security = field(default_factory=Security)
    pulsar_port: int | None = None
    kafka_port: int | None = None
    amqp_port: int | None = None
    mqtt_port: int | None = None
    rocketmq_port: int | None = None
    stores: ObjectStores = field(default_factory=ObjectStores)


@dataclass(frozen=True, slots=True)
class Broker:
    """The options of a broker. An empty `broker_id` defaults to the host name and the port."""

    metadata_url: str
    session_timeout_s: float
    listen: Address
    admin_listen: Address | None
    advertised: Address | None = None
    broker_id: str = ""
    listeners: Mapping[str, Address] = field(default_factory=dict)
    settings: Settings = field(default_factory=dict)
    security: Security = field(default_factory=Security)
    pulsar_port: int | None = None
    pulsar_listeners: Mapping[str, Address] = field(default_factory=dict)
    kafka_port: int | None = None
    amqp_port: int | None = None
    mqtt_port: int | None = None
    rocketmq_port: int | None = None
    kafka_listeners: Mapping[str, Address] = field(default_factory=dict)
    listener_ports: Mapping[int, tuple[str, str]] = field(default_factory=dict)
    stores: ObjectStores = field(default_factory=ObjectStores)
    published_addresses: Path | None = None


def _broker_id(wanted: str, listen: Address) -> BrokerId:
    suffix = str(listen.port) if listen.port else secrets.token_hex(4)
    return BrokerId(wanted or f"{socket.gethostname()}-{suffix}")


def broker_settings(settings: Broker) -> BrokerSettings:
    return with_settings(
        BrokerSettings(
            broker_id=_broker_id(settings.broker_id, settings.listen),
            listen=settings.listen,
            advertised=settings.advertised,
            admin_listen=settings.admin_listen,
            listeners=settings.listeners,
            published_addresses=settings.published_addresses,
            metadata_url=settings.metadata_url,
            machine=boot_id(),
            access=settings.security.access,
            tls_port=settings.security.tls_port,
            pulsar_port=settings.pulsar_port,
            kafka_port=settings.kafka_port,
            amqp_port=settings.amqp_port,
            mqtt_port=settings.mqtt_port,
            rocketmq_port=settings.rocketmq_port,
            pulsar_listeners=settings.pulsar_listeners,
            kafka_listeners=settings.kafka_listeners,
            listener_ports=settings.listener_ports,
            explicit_keys=frozenset(settings.settings),
        ),
        settings.settings,
    )


@asynccontextmanager
async def _running_broker(
    settings: Broker,
    store: MetadataStore,
    network: Network,
    clock: Clock,
    tls: Tls | None,
    defaults: TopicPolicies | None = None,
    bookie: AbstractAsyncContextManager[BookieNode] | None = None,
) -> AsyncIterator[BrokerNode]:
    """Run a broker. If `bookie` is given, also run that bookie.

    The broker's HTTP port opens first, so that health checks get a response while the bookie
    replays its log.
    """
    own = broker_settings(settings)
    if not own.limits.memory_budget_bytes:
        budget_bytes = default_memory_budget(servers=1 if bookie is None else 2)
        own = with_settings(own, {"memory_budget_bytes": budget_bytes})
    node = BrokerNode(
        own,
        store,
        network,
        clock,
        random.SystemRandom(),
        defaults=defaults,
        on_replaced=end_process,
        tls=tls,
        object_store=settings.stores.objects,
        backup_store=settings.stores.backups,
        cpu_s=time.process_time,
        busy_s=BusyTime().total_s,
        resident_bytes=resident_bytes,
    )
    async with AsyncExitStack() as stack:
        stack.push_async_callback(node.close_admin)
        await node.open_admin()
        if bookie is not None:
            node.add_metrics(BookieMetrics(await stack.enter_async_context(bookie)))
        stack.push_async_callback(node.stop)
        await node.start()
        yield node


@asynccontextmanager
async def serve_broker(settings: Broker) -> AsyncIterator[str]:
    """Run a broker."""
    security, clock = settings.security, SystemClock()
    tls = security.load_tls(
        settings.advertised or settings.listen, calls_peers=True, uses_grpc=True
    )
    session = session_when_available(
        lambda: security.server_session(settings.metadata_url, tls, settings.session_timeout_s),
        clock,
        settings.admin_listen,
        security.access.host_names(settings.listen, settings.advertised),
        tls,
    )
    async with (
        session as store,
        _running_broker(settings, store, security.network(tls), clock, tls) as node,
        following_keys(store, node.keys, f"broker {node.settings.broker_id}", clock),
    ):
        warn_if_loopback(node.address, settings.metadata_url)
        name = node.settings.broker_id
        yield f"{_other_protocols(node)}magnetar broker {name} ready on {node.address}"


def _other_protocols(node: BrokerNode) -> str:
    """Return a line for each protocol of another system that the broker serves."""
    scheme = "pulsar" if node.tls_address is None else "pulsar+ssl"
    lines = {
        f"Pulsar's clients connect to {scheme}://": node.pulsar_address,
        "Kafka's clients connect to ": node.kafka_address,
        f"RabbitMQ's clients connect to amqp{'s' * bool(node.tls_address)}://": node.amqp_address,
        f"MQTT clients connect to mqtt{'s' * bool(node.tls_address)}://": node.mqtt_address,
        "RocketMQ's clients connect to ": node.rocketmq_address,
    }
    return "".join(f"{text}{address}\n" for text, address in lines.items() if address is not None)


async def _note_restore(data: Path, store: MetadataStore, clock: Clock) -> None:
    if is_copy(data):
        discard_unflushed(data / "bookie/index")
        await Restorations(store).note_whole(clock.wall_ms())
        _log.warning("%s was restored or copied, so its topics continue at higher offsets", data)
    renew_identity(data)


def _warn_of_backups_in(data: Path, stores: ObjectStores) -> None:
    folder = Path(stores.backups.location) if isinstance(stores.backups, FolderStore) else None
    if folder is not None and folder.resolve().is_relative_to(data.resolve()):
        _log.warning(
            "backups go to %s, so they would be lost with the data folder; give a --backup-store"
            " outside it",
            folder,
        )


def _with_secrets_key(security: Security, data: Path) -> Security:
    """Make a file in the data folder the default of `--secrets-key`, and create it if necessary."""
    if security.access.secrets_key:
        return security
    file = data / "secrets.key"
    try:
        if not is_present(file):
            write_durably(file, f"{secrets.token_hex(32)}\n".encode(), 0o600)
    except OSError as error:
        _log.warning("cannot use %s, so access keys will not work: %s", file, error)
    return replace(security, access=replace(security.access, secrets_key=str(file)))


def _require_free_ports(settings: Standalone) -> None:
    """Raise OSError unless all ports of a standalone server can be opened together."""
    ports = {
        "--port": settings.listen.port,
        "--http-port": settings.admin_listen.port,
        "--tls-port": settings.security.tls_port,
        "--pulsar-port": settings.pulsar_port,
        "--kafka-port": settings.kafka_port,
        "--amqp-port": settings.amqp_port,
        "--mqtt-port": settings.mqtt_port,
        "--rocketmq-port": settings.rocketmq_port,
    }
    with ExitStack() as stack:
        for option, port in ports.items():
            if not port:
                continue
            address = Address(settings.listen.host, port)
            try:
                for opened in open_sockets(address):
                    stack.enter_context(opened)
            except OSError as error:
                raise cannot_listen(address, option, error) from error


@asynccontextmanager
async def serve_standalone(settings: Standalone) -> AsyncIterator[str]:
    """Run a metadata store, a bookie and a broker in one process.

    The broker reaches the bookie over loopback TCP, as in a cluster.
    """
    network, clock = TcpNetwork(), SystemClock()
    tls = settings.security.load_tls(
        settings.advertised or settings.listen, calls_peers=True, uses_grpc=True
    )
    if not is_present(settings.data):
        _require_free_ports(settings)  # so that a failed first start leaves no folder
    async with AsyncExitStack() as stack:
        embedded = EmbeddedStore.open(data_folder(settings.data / "metadata"), clock, end_process)
        stack.push_async_callback(embedded.close)
        store = embedded.open_session()
        await initialize_cluster(store, random_bytes=secrets.token_bytes, clock=clock)
        await _note_restore(settings.data, store, clock)
        _warn_of_backups_in(settings.data, settings.stores)
        broker = Broker(
            metadata_url="",
            session_timeout_s=0,
            listen=settings.listen,
            admin_listen=settings.admin_listen,
            advertised=settings.advertised,
            broker_id="standalone",
            settings=settings.settings,
            security=_with_secrets_key(settings.security, settings.data),
            pulsar_port=settings.pulsar_port,
            kafka_port=settings.kafka_port,
            amqp_port=settings.amqp_port,
            mqtt_port=settings.mqtt_port,
            rocketmq_port=settings.rocketmq_port,
            stores=settings.stores,
        )
        node = await stack.enter_async_context(
            _running_broker(
                settings=broker,
                store=store,
                network=network,
                clock=clock,
                tls=tls,
                defaults=STANDALONE_POLICIES,
                bookie=running_only_bookie(
                    settings.data, store, settings.settings, settings.accept_loss
                ),
            )
        )
        assert node.admin_address is not None
        scheme, page = "http" if tls is None else "https", node.admin_address.for_local_clients
        url = f"magnetar+tls://{node.tls_address}" if tls else f"magnetar://{node.address}"
        yield (
            f"the console is at {scheme}://{page}/console\n"
            f"Magnetar's clients connect to {url}\n"
            f"{_other_protocols(node)}magnetar standalone ready on {node.address}"
        )
