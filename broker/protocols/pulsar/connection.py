"""Reads the commands of one client, and passes each to its session."""

import asyncio
import logging
import re
from collections.abc import Callable
from typing import Any, Final, override

from broker.api.connection import MAX_TEXT_CHARACTERS
from broker.protocols.handler import HandlerContext
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.client import NO_REQUEST, PulsarClient
from broker.protocols.pulsar.consumers import PulsarConsumers, Seeks
from broker.protocols.pulsar.frames import MAX_COMMAND_BYTES, FrameReader, SendIds
from broker.protocols.pulsar.index_support import Guesses
from broker.protocols.pulsar.login import ConnectionLogin
from broker.protocols.pulsar.lookups import Lookups
from broker.protocols.pulsar.outbound import METADATA_BYTES
from broker.protocols.pulsar.producers import PulsarProducers
from broker.protocols.pulsar.schemas import Schemas
from broker.protocols.pulsar.topic_watches import TopicWatches
from broker.protocols.pulsar.transactions import PulsarTransactions
from broker.protocols.tcp_port import OpenConnection, certificate_of
from magnetar import __version__
from magnetar.errors import ConnectionFailed, InvalidFrame, MagnetarError, NotSupported
from serverlib.runtime.cycles import free_when_unused

PROTOCOL_VERSION: Final = 20
MIN_PROTOCOL_VERSION: Final = 12
GO_CLIENTS: Final = ("Pulsar Go", "Pulsar-Go")
JAVA_CLIENT: Final = re.compile(r"Pulsar-Java-v(\d+)\.(\d+)\.(\d+)")
MAX_VERSION_LENGTH: Final = 100
CPP_CLIENT: Final = "Pulsar-CPP"

_NAME_AND_VERSION: Final = re.compile(r"(.+?)[- ]v?(\d.*)")
_log = logging.getLogger(__name__)


class PulsarConnection(asyncio.Protocol):
    """One client's connection. `connections` has all that are open at this broker."""

    def __init__(
        self,
        context: HandlerContext,
        seeks: Seeks,
        guesses: Guesses,
        connections: set[OpenConnection],
    ) -> None:
        self._context = context
        self._seeks = seeks
        self._guesses = guesses
        self._connections = connections
        self._reader = FrameReader()
        self._commands: dict[str, Callable[[Any], None]] = {"connect": self._connect}
        self._is_connected = self._has_received = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.client = client = PulsarClient(self._context, transport)  # type: ignore[arg-type]
        self._login = login = ConnectionLogin(client, certificate_of(transport))
        self._schemas = Schemas(client, login)
        self._producers = PulsarProducers(client, login)
        self._consumers = PulsarConsumers(client, login, self._schemas, self._seeks, self._guesses)
        self._watches = TopicWatches(client, login)
        client.on_drained = self._consumers.resume
        self._connections.add(client)
        client.spawn(self._keep_alive())

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.discard(self.client)
        self.client.closed()
        self._producers.connection_lost()
        self._consumers.connection_lost()
        self._watches.connection_lost()
        free_when_unused(self, self.client)

    @override
    def resume_writing(self) -> None:
        """Resume delivery, because the socket has room."""
        self.client.unsent.clear()
        self.client.drained()

    @override
    def data_received(self, data: bytes) -> None:
        """Handle the complete commands. An invalid or unexpected one drops the connection."""
        self._has_received = True
        try:
            self._handle(data)
        except InvalidFrame as error:
            self.client.abort(str(error))
        except Exception:
            _log.exception("a command of Pulsar client %s failed", self.client.address)
            self.client.abort()

    def _handle(self, data: bytes) -> None:
        """Handle the commands in order, and consecutive batches together."""
        sends: list[SendIds] = []
        batches: list[memoryview] = []
        try:
            for name, body, batch in self._reader.feed(data):
                if name == "send" and self._is_connected:
                    sends.append(body)
                    batches.append(batch)
                    continue
                if sends:
                    earlier = sends, batches
                    sends, batches = [], []
                    self._producers.send(*earlier)
                if (handle := self._commands.get(name)) is None:
                    raise InvalidFrame(f"unexpected command {name}")
                handle(body)
        finally:  # also the batches before an invalid frame
            if sends:
                self._producers.send(sends, batches)

    # --- logging in

    def _connect(self, request: pb.Connect) -> None:
        self._commands = {"ping": self._pong, "pong": _ignore}
        self.client.spawn(self._log_in(request))

    async def _log_in(self, request: pb.Connect) -> None:
        client = self.client
        try:
            if request.protocol_version < MIN_PROTOCOL_VERSION:
                raise NotSupported(
                    f"protocol version {request.protocol_version} is too old; use a client of"
                    " Pulsar 2.0 or later"
                )
            await self._login.connect(request)
            max_bytes = (await client.broker.resolver.of_cluster()).max_message_size_bytes
            await self._login.admit()
        except Exception as error:
            client.end(error)
            return
        named = _NAME_AND_VERSION.fullmatch(str(request.client_version)[:MAX_TEXT_CHARACTERS])
        client.connection.describe_client(*(named.groups() if named else [request.client_version]))
        client.version = str(request.client_version)[:MAX_VERSION_LENGTH]
        if java := JAVA_CLIENT.match(client.version):
            client.java_version = tuple(map(int, java.groups()))
        client.is_go_client = str(request.client_version).startswith(GO_CLIENTS)
        client.is_cpp_client = str(request.client_version).startswith(CPP_CLIENT)
        client.max_message_bytes = max(max_bytes - METADATA_BYTES, max_bytes // 2)
        self._reader.max_frame_bytes = max_bytes + MAX_COMMAND_BYTES
        self._commands, self._is_connected = self._all_commands(), True
        client.send(
            "connected",
            server_version=f"Magnetar {__version__}",
            protocol_version=min(request.protocol_version, PROTOCOL_VERSION),
            max_message_bytes=client.max_message_bytes,
            features={
                "partitions_without_creation": True,
                "topic_watches": True,
                "topic_watch_reconciliation": True,
            },
        )
        if request.features.auth_refresh:
            client.spawn(self._login.challenge())

    async def _refresh(self, response: pb.AuthExchange) -> None:
        try:
            await self._login.refresh(response)
        except ConnectionFailed:
            return  # the provider is unavailable, and the next challenge tries again
        except MagnetarError as error:
            self.client.end(error)

    def _all_commands(self) -> dict[str, Callable[[Any], Any]]:
        client, producers, consumers = self.client, self._producers, self._consumers
        lookups, transactions = (
            Lookups(client, self._login),
            PulsarTransactions(client, self._login),
        )
        return {
            "ping": self._pong,
            "pong": _ignore,
            "auth_response": lambda response: client.request(NO_REQUEST, self._refresh(response)),
            "get_partitions": lookups.get_partitions,
            "lookup": lookups.lookup,
            "get_topics": lookups.get_topics,
            "open_producer": producers.open,
            "close_producer": producers.close,
            "subscribe": consumers.subscribe,
            "flow": consumers.flow,
            "ack": consumers.acknowledge,
            "redeliver": consumers.redeliver,
            "seek": consumers.seek,
            "unsubscribe": consumers.unsubscribe,
            "get_last_id": consumers.get_last_id,
            "get_consumer_stats": consumers.get_stats,
            "close_consumer": consumers.close,
            "get_schema": self._schemas.get,
            "register_schema": self._schemas.register,
            "connect_coordinator": transactions.connect,
            "new_transaction": transactions.begin,
            "add_partitions": transactions.add_partitions,
            "add_subscriptions": transactions.add_subscriptions,
            "end_transaction": transactions.end,
            "watch_topics": self._watches.watch,
            "close_topic_watch": self._watches.close,
        }

    # --- keeping alive

    def _pong(self, _ping: pb.Empty) -> None:
        self.client.send("pong")

    async def _keep_alive(self) -> None:
        client = self.client
        interval_s = client.limits.keep_alive_s
        await client.broker.clock.sleep(interval_s)
        while self._is_connected and self._has_received:
            self._has_received = client.is_paused
            client.send("ping")
            await client.broker.clock.sleep(interval_s)
            self._has_received |= client.is_paused
        problem = "answered a ping" if self._is_connected else "logged in"
        client.abort(f"it has not {problem} for {interval_s:g} s (setting pulsar.keep_alive_s)")


def _ignore(_body: object) -> None:
    """Do nothing."""
