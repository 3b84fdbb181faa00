"""The requests that begin, extend and end one transaction. Any broker of its site takes them."""

from collections.abc import Callable, Sequence
from functools import partial

from google.protobuf.message import Message

from magnetar.links.connection import Connections
from magnetar.links.stream import SERVICE
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import RETRYABLE, to_exception


class CoordinatorCalls:
    """The requests of one transaction to its coordinator.

    Each is retried until the operation timeout, and goes to the site that `begin` used.
    """

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._addresses: tuple[str, ...] = ()
        self._namespace = ""
        self.transaction_id = 0

    async def begin(self, topics: Sequence[str], timeout_ms: int) -> bool:
        """Begin the transaction in the first topic's namespace, and set `transaction_id`.

        Return whether it is also open in the topics. If a response is lost, an empty transaction
        remains until its timeout.
        """
        name = TopicName.parse(topics[0])
        self._addresses = self._connections.sites.addresses_for(f"{name.tenant}/{name.namespace}")
        request = pb.BeginTransactionRequest(topic=topics[0], timeout_ms=timeout_ms, topics=topics)
        reply = await self._call("BeginTransaction", request)
        self._namespace, self.transaction_id = reply.namespace, reply.transaction_id
        return reply.added

    async def add(self, topics: Sequence[str]) -> None:
        """Open the transaction in these topics or partitions."""
        request = pb.AddToTransactionRequest(
            namespace=self._namespace, transaction_id=self.transaction_id, topics=topics
        )
        await self._call("AddToTransaction", request)

    async def end(self, *, commit: bool) -> None:
        """Commit or abort the transaction, and wait until the decision is durable."""
        request = pb.EndTransactionRequest(
            namespace=self._namespace, transaction_id=self.transaction_id, commit=commit
        )
        await self._call("EndTransaction", request)

    async def _call(self, method: str, request: Message) -> pb.TransactionReply:
        return await self._connections.retries.with_valid_credentials(
            partial(self._with_retries, method, request.SerializeToString())
        )

    async def _with_retries(self, method: str, frame: bytes) -> pb.TransactionReply:
        connections, addresses = self._connections, self._addresses
        attempts = connections.retries.attempts_for()
        first = seed = connections.lookup.next_seed
        while True:
            address = addresses[seed % len(addresses)]
            try:
                reply = await self._call_at(address, method, frame, attempts.limit_s)
            except RETRYABLE as error:
                seed += 1
                await attempts.failed(error, again_at_once=seed - first < len(addresses))
            else:
                connections.lookup.next_seed = seed % len(addresses)
                return reply

    async def _call_at(
        self, listed: str, method: str, frame: bytes, limit_s: Callable[[float], float]
    ) -> pb.TransactionReply:
        connections = self._connections
        async with connections.channels.any_broker(listed) as (address, channel):
            timeout_s = limit_s(connections.settings.attempt_timeout_s)
            response = await connections.channels.call_on(
                channel, address, SERVICE + method, frame, timeout_s
            )
            reply = reply_of(response)
        connections.channels.brokers.responded(address)
        return reply


def reply_of(frame: bytes) -> pb.TransactionReply:
    """Parse a reply, and raise the error that it contains, if any."""
    reply = pb.TransactionReply.FromString(frame)
    if reply.HasField("error"):
        raise to_exception(reply.error)
    return reply
