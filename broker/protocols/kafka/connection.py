"""Reads the requests of one client, handles them one after another, and responds in their order."""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, cast, override

from broker.protocols.handler import HandlerContext
from broker.protocols.kafka.acls import Acls
from broker.protocols.kafka.apis import APIS, SIZE, Header, parse_request, response_frame
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.cluster import Cluster
from broker.protocols.kafka.commits import Commits
from broker.protocols.kafka.consumers import ConsumerGroupHandler
from broker.protocols.kafka.errors import FAILURES, KafkaCode
from broker.protocols.kafka.fetch import Fetches
from broker.protocols.kafka.groups import Groups
from broker.protocols.kafka.idle_timer import IdleTimer
from broker.protocols.kafka.inspection import Inspection
from broker.protocols.kafka.large_requests import PRODUCE_KEY, LargeRequest
from broker.protocols.kafka.login import SaslLogin
from broker.protocols.kafka.maintenance import Maintenance
from broker.protocols.kafka.messages import (
    acls,
    cluster,
    commits,
    consumers,
    groups,
    inspection,
    maintenance,
    quotas,
    records,
    shares,
    topics,
    users,
)
from broker.protocols.kafka.messages import transactions as txn
from broker.protocols.kafka.produce import Pending, ProduceHandler
from broker.protocols.kafka.produce_turn import ProduceTurn
from broker.protocols.kafka.quotas import Quotas
from broker.protocols.kafka.share_fetch import ShareSessions
from broker.protocols.kafka.share_groups import ShareGroups
from broker.protocols.kafka.share_offsets import ShareOffsets
from broker.protocols.kafka.topics import Topics
from broker.protocols.kafka.transactions import KafkaTransactions
from broker.protocols.kafka.users import Users
from broker.protocols.tcp_port import (
    OpenConnection,
    ReadBuffer,
    UnsentBytes,
    certificate_of,
    listener_of,
    register,
)
from broker.topic.memory.share import Account
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import (
    AlreadyClosed,
    InvalidFrame,
    MagnetarError,
    OperationTimeout,
    Unauthorized,
)
from magnetar.runtime.clock import yield_to_loop
from metadata.brokers import KAFKA
from serverlib.runtime.cycles import free_when_unused
from serverlib.runtime.log_throttle import LogThrottle

MAX_LOGIN_FRAME_BYTES: Final = 64 << 10
SMALL_REQUEST_BYTES: Final = 64 << 10
"""A larger produce request is read only once the memory budget has room for it."""
STALL_TIMEOUT_S: Final = 5.0
"""How long a client may be silent inside such a request, if others wait for its room."""
REQUESTS_PER_TURN: Final = 16
_SIZE_BYTES: Final = SIZE.size

Handle = Callable[[Any], Awaitable[object]]
"""Returns a response, a `Pending` one, or None if the request has none."""

_API_RANGES: Final = [cluster.ApiRange(*one[:3]) for one in APIS.values()]
_BEFORE_LOGIN: Final = (
    cluster.ApiVersionsRequest,
    cluster.SaslHandshakeRequest,
    cluster.SaslAuthenticateRequest,
)
_log = logging.getLogger(__name__)
_closings = LogThrottle()


class KafkaConnection(asyncio.Protocol):
    """One client's connection. `connections` has all that are open at this broker."""

    def __init__(
        self, context: HandlerContext, connections: set[OpenConnection], turn: ProduceTurn
    ) -> None:
        self._turn = turn
        self._context = context
        self._connections = connections
        self._limits = context.broker.settings.kafka
        self._responses: deque[tuple[Header, Any]] = deque()
        self._changed = Waiters()
        self._idle = IdleTimer(self._limits.idle_timeout_s, self._changed.wake)
        self._stall = IdleTimer(STALL_TIMEOUT_S, self._changed.wake)
        self._is_lost = self._is_write_paused = self._must_finish = False
        self._awaits_request = False
        """Whether the task waits for the start of the next request."""
        self._begun: Pending | None = None
        """A Produce request that the turn has begun, and that the task must finish."""
        self._small_bytes = min(self._limits.max_request_bytes, SMALL_REQUEST_BYTES)

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._received = ReadBuffer(self._transport)
        self._unsent = UnsentBytes(self._context.broker, self._transport)
        self._request = Account(self._context.broker.memory.kafka, tenant="")
        connection = register(self._context.broker, KAFKA, transport, self)
        self._client = KafkaClient(self._context, connection, certificate_of(transport))
        self._client.listener = listener_of(self._context.broker, transport)
        self._login = SaslLogin(self._client)
        self._producers = ProduceHandler(self._client, partial(self._turn.respond_soon, self))
        self._shares = ShareSessions(self._client)
        self._fetches = Fetches(self._client)
        self._handlers = _handlers(self._client, self._login, self._producers, self._fetches)
        self._handlers |= _share_handlers(self._client, self._shares)
        self._connections.add(self)
        self._task = asyncio.get_running_loop().create_task(
            self._serve(), name=f"Kafka client {connection.address}"
        )
        self._task.add_done_callback(self._ended)

    @override
    def data_received(self, data: bytes) -> None:
        received = self._received
        if self._awaits_request and not received and len(data) <= self._small_bytes:
            received += data
            self._turn.begin_soon(self)
            return
        memory = self._context.broker.memory
        ahead_bytes = (
            memory.socket_read_ahead_bytes if self._login.is_done else MAX_LOGIN_FRAME_BYTES
        )
        if self._request.size_bytes:
            self._stall.restart()
        if received.add(data, ahead_bytes):
            self._changed.wake()

    def take_produce(self) -> tuple[Header, records.ProduceRequest] | None:
        """Take the received bytes if they are one small Produce request, or else wake the task."""
        received = self._received
        size_bytes = len(received) - _SIZE_BYTES
        is_produce = (
            received.startswith(PRODUCE_KEY, _SIZE_BYTES)
            and SIZE.unpack_from(received)[0] == size_bytes <= self._small_bytes
        )
        login = self._login
        may_begin = self._awaits_request and login.is_in_use and not login.expects_bare_token
        if is_produce and may_begin and self._may_continue() and not self._task.cancelling():
            try:
                header, request = parse_request(bytes(received[_SIZE_BYTES:]))
            except FAILURES:
                pass  # the task reports it
            else:
                if request.acks and header.client_id == self._client.header.client_id:
                    received.clear()
                    return header, request
        self._changed.wake()
        return None

    def begin_produce(self, header: Header, request: records.ProduceRequest) -> None:
        """Submit the batches of `take_produce`. The task is woken only if they must wait."""
        pending = self._producers.begin(request)
        self._idle.restart()
        self._responses.append((header, pending))
        if pending.unsubmitted:
            self._begun = pending
            self._awaits_request = False
            self._changed.wake()
        elif not pending.progress.missing:
            self._respond()

    @override
    def pause_writing(self) -> None:
        self._is_write_paused = True

    @override
    def resume_writing(self) -> None:
        self._is_write_paused = False
        self._unsent.clear()
        self._changed.wake()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the current request, unless it is a produce request without acks."""
        self._is_lost = True
        self._unsent.clear()
        self._changed.wake()
        if self._task.done():
            self._connections.discard(self)
        elif not self._must_finish:
            self._task.cancel()

    @property
    def streams(self) -> int:
        """The number of open producer sessions."""
        return len(self._producers.open)

    def close(self) -> None:
        """Stop handling requests, send the responses that are ready, and close the socket."""
        self._task.cancel()

    def end(self, error: MagnetarError) -> None:
        """Log the reason and close the connection. Kafka's protocol cannot tell the client why."""
        self._log_closing(str(error))
        self.close()

    def _log_closing(self, reason: str) -> None:
        if _closings.should_log((address := self._client.address).host):
            _log.info("closing the connection of Kafka client %s: %s", address, reason)

    def fail(self) -> None:
        """Log the exception that is being handled, and drop the connection."""
        self._log_failure()
        self.abort()

    def _log_failure(self) -> None:
        _log.exception("a request of Kafka client %s failed", self._client.address)

    def abort(self) -> None:
        self._task.cancel()
        self._transport.abort()

    def _ended(self, _task: asyncio.Task[None]) -> None:
        self._idle.cancel()
        self._stall.cancel()
        self._request.set(0)
        self._respond()
        self._producers.close()
        self._shares.close()
        self._fetches.close()
        self._client.closed()
        self._context.broker.connections.remove(self._client.connection)
        if self._is_lost:
            self._connections.discard(self)
        elif self._is_write_paused:
            self._transport.abort()
        else:
            self._transport.close()
        free_when_unused(self, self._producers)

    # --- requests

    async def _serve(self) -> None:
        limits = self._limits
        try:
            self._must_finish = True
            async with asyncio.timeout(limits.login_timeout_s):
                await self._login.start()
                while not self._login.is_done:
                    await self._handle_next()
            await self._handle_all()
        except AlreadyClosed:
            pass
        except FAILURES as error:
            self._log_closing(str(error) or "a timeout of the settings kafka.* has passed")
            if isinstance(error, TimeoutError):
                self._transport.abort()
        except Exception:
            self._log_failure()

    async def _handle_all(self) -> None:
        while True:
            for _ in range(REQUESTS_PER_TURN):
                await self._handle_next()
                self._request.set(0)
            await yield_to_loop()

    async def _handle_next(self) -> None:
        frame = await self._next_frame()
        if isinstance(frame, LargeRequest):
            header, request = await frame.parse()
        elif self._login.expects_bare_token:
            result = await self._login.authenticate(cluster.SaslAuthenticateRequest(frame))
            if result.error:
                raise Unauthorized(str(result.message))
            self._transport.write(SIZE.pack(len(result.token)) + result.token)
            return
        else:
            header, request = parse_request(frame)
        # A producer without acks closes as soon as it has sent its batches.
        self._must_finish = isinstance(request, records.ProduceRequest) and not request.acks
        if self._is_lost and not self._must_finish:
            raise AlreadyClosed("the client has disconnected")
        if header.client_id != self._client.header.client_id:
            self._client.connection.describe_client(client_id=header.client_id)
        self._client.header = header
        if request is None:
            response: object = cluster.ApiVersionsResponse(
                KafkaCode.UNSUPPORTED_VERSION, _API_RANGES
            )
        else:
            if not (self._login.is_in_use or isinstance(request, _BEFORE_LOGIN)):
                await self._login.check()
            response = await self._handlers[type(request)](request)
        self._must_finish = True
        if response is not None:
            self._responses.append((header, response))
            if not (isinstance(response, Pending) and response.progress.missing):
                self._respond()
        if self._login.has_failed:
            raise Unauthorized(getattr(response, "message", "") or "unsupported SASL mechanism")

    async def _next_frame(self) -> bytes | LargeRequest:
        while len(self._received) < SIZE.size and self._may_continue():
            await self._await_request()
        if not self._may_continue():
            self._idle.restart()
            while not self._may_continue():
                await self._wait()
        if len(self._received) < SIZE.size:
            await self._receive(SIZE.size)
        (size,) = SIZE.unpack_from(self._received)
        limit = self._limits.max_request_bytes if self._login.is_done else MAX_LOGIN_FRAME_BYTES
        if size > self._small_bytes and self._login.is_done:
            if len(self._received) < SIZE.size + len(PRODUCE_KEY):
                await self._receive(SIZE.size + len(PRODUCE_KEY))
            if self._received.startswith(PRODUCE_KEY, SIZE.size):
                await self._reserve(min(size, limit))
                if size > limit:
                    del self._received[: SIZE.size]
                    return LargeRequest(self._read, size, limit)
        if not 0 <= size <= limit:
            raise InvalidFrame(
                f"invalid request of {size:,} bytes: the limit is {limit:,} (setting"
                " kafka.max_request_bytes, after the login)"
            )
        if len(self._received) < (end := SIZE.size + size):
            await self._receive(end)
        with memoryview(self._received) as view:
            frame = bytes(view[SIZE.size : end])
        del self._received[:end]
        return frame

    async def _await_request(self) -> None:
        """Wait for the start of a request, or finish one that `begin_produce` has left."""
        self._received.want(SIZE.size)
        self._idle.restart()
        self._awaits_request = True
        try:
            while len(self._received) < SIZE.size and self._begun is None:
                await self._wait()
        finally:
            self._awaits_request = False
        if (begun := self._begun) is not None:
            self._begun = None
            if self._is_lost:
                raise AlreadyClosed("the client has disconnected")
            self._must_finish = False
            await self._producers.finish(begun)
            self._must_finish = True
            self._respond()

    async def _reserve(self, size_bytes: int) -> None:
        request = self._request
        request.tenant = self._client.namespace.tenant
        async with request.share.claim(request.tenant, self._client.connection.id, size_bytes):
            request.set(size_bytes)

    async def _read(self, size_bytes: int) -> bytes:
        if len(self._received) < size_bytes:
            await self._receive(size_bytes)
        with memoryview(self._received) as view:
            data = bytes(view[:size_bytes])
        del self._received[:size_bytes]
        return data

    def _may_continue(self) -> bool:
        has_room = len(self._responses) < self._limits.max_requests and not self._is_write_paused
        return has_room or self._is_lost

    async def _receive(self, size_bytes: int) -> None:
        self._received.want(size_bytes)
        self._idle.restart()
        while len(self._received) < size_bytes:
            await (self._wait_inside_request() if self._request.size_bytes else self._wait())

    async def _wait_inside_request(self) -> None:
        self._stall.restart()
        await self._wait()
        if self._stall.has_expired and self._request.share.has_waiters:
            raise OperationTimeout(
                f"it has sent a part of a request and then nothing for {STALL_TIMEOUT_S:g} s,"
                " while other clients wait for memory (setting memory_budget_bytes)"
            )

    def _wait(self) -> Awaitable[None]:
        if self._is_lost:
            raise AlreadyClosed("the client has disconnected")
        if self._idle.has_expired:
            raise TimeoutError
        return self._changed.wait()

    def _respond(self) -> None:
        self.write(self.take_responses())

    def take_responses(self) -> bytes:
        """Encode the responses in request order, up to the first one that is not ready."""
        responses, frames = self._responses, []
        if len(responses) >= self._limits.max_requests:
            self._changed.wake()
        while responses:
            header, response = responses[0]
            if isinstance(response, Pending):
                if response.progress.missing:
                    break
                response = response.response
            responses.popleft()
            frames.append(response_frame(header, response))
        return b"".join(frames)

    def write(self, frames: bytes) -> None:
        if frames and not self._transport.is_closing():
            self._transport.write(frames)
            self._unsent.count(self._client.namespace.tenant)


async def _api_versions(
    client: KafkaClient, request: cluster.ApiVersionsRequest
) -> cluster.ApiVersionsResponse:
    client.connection.describe_client(request.client_name, request.client_version)
    return cluster.ApiVersionsResponse(apis=_API_RANGES)


def _handlers(
    client: KafkaClient, login: SaslLogin, producers: ProduceHandler, fetches: Fetches
) -> dict[type, Handle]:
    brokers, administration = Cluster(client), Topics(client)
    members, assigned, offsets = Groups(client), ConsumerGroupHandler(client), Commits(client)
    transactions, credentials = KafkaTransactions(client), Users(client)
    replicas, inspector, rates = Maintenance(client), Inspection(client), Quotas(client)
    return {
        cluster.ApiVersionsRequest: partial(_api_versions, client),
        cluster.SaslHandshakeRequest: login.handshake,
        cluster.SaslAuthenticateRequest: login.authenticate,
        cluster.MetadataRequest: brokers.metadata,
        cluster.DescribeClusterRequest: brokers.describe_cluster,
        cluster.DescribeTopicPartitionsRequest: brokers.describe_partitions,
        cluster.FindCoordinatorRequest: brokers.find_coordinator,
        records.InitProducerIdRequest: transactions.init_producer_id,
        records.ProduceRequest: producers.produce,
        records.FetchRequest: fetches.fetch,
        records.ListOffsetsRequest: fetches.list_offsets,
        records.DeleteRecordsRequest: fetches.delete_records,
        topics.CreateTopicsRequest: administration.create,
        topics.DeleteTopicsRequest: administration.delete,
        topics.CreatePartitionsRequest: administration.grow,
        topics.DescribeConfigsRequest: administration.describe_configs,
        topics.AlterConfigsRequest: administration.alter_configs,
        topics.IncrementalAlterConfigsRequest: administration.alter_incrementally,
        maintenance.ElectLeadersRequest: replicas.elect_leaders,
        maintenance.ListPartitionReassignmentsRequest: replicas.list_reassignments,
        maintenance.AlterPartitionReassignmentsRequest: replicas.reassign,
        inspection.DescribeProducersRequest: inspector.describe_producers,
        inspection.DescribeLogDirsRequest: inspector.describe_log_dirs,
        inspection.ListConfigResourcesRequest: inspector.list_config_resources,
        acls.DescribeAclsRequest: Acls(client).describe,
        acls.CreateAclsRequest: Acls(client).create,
        acls.DeleteAclsRequest: Acls(client).delete,
        groups.JoinGroupRequest: members.join,
        groups.SyncGroupRequest: members.sync,
        groups.HeartbeatRequest: members.heartbeat,
        groups.LeaveGroupRequest: members.leave,
        groups.DescribeGroupsRequest: members.describe,
        groups.ListGroupsRequest: members.list,
        groups.DeleteGroupsRequest: members.delete,
        consumers.ConsumerGroupHeartbeatRequest: assigned.heartbeat,
        consumers.ConsumerGroupDescribeRequest: assigned.describe,
        commits.OffsetCommitRequest: offsets.commit,
        commits.OffsetFetchRequest: offsets.fetch,
        commits.OffsetDeleteRequest: offsets.delete,
        quotas.DescribeClientQuotasRequest: rates.describe,
        quotas.AlterClientQuotasRequest: rates.alter,
        users.DescribeUserScramCredentialsRequest: credentials.describe,
        users.AlterUserScramCredentialsRequest: credentials.alter,
        txn.AddPartitionsToTxnRequest: transactions.add_partitions,
        txn.AddOffsetsToTxnRequest: transactions.add_offsets,
        txn.TxnOffsetCommitRequest: offsets.commit_in_transaction,
        txn.EndTxnRequest: transactions.end,
        txn.DescribeTransactionsRequest: transactions.describe,
        txn.ListTransactionsRequest: transactions.list_all,
    }


def _share_handlers(client: KafkaClient, sessions: ShareSessions) -> dict[type, Handle]:
    members, offsets = ShareGroups(client), ShareOffsets(client)
    return {
        shares.ShareGroupHeartbeatRequest: members.heartbeat,
        shares.ShareGroupDescribeRequest: members.describe,
        shares.ShareFetchRequest: sessions.fetch,
        shares.ShareAcknowledgeRequest: sessions.acknowledge,
        shares.DescribeOffsetsRequest: offsets.describe,
        shares.AlterOffsetsRequest: offsets.alter,
        shares.DeleteOffsetsRequest: offsets.delete,
    }
