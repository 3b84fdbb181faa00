"""The requests that a client sends to a transaction coordinator.

Any broker takes them, whichever coordinator the client names. The low half of Pulsar's id is the
transaction's id. The client needs the high half only to choose its connection.
"""

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from cachetools import FIFOCache

from broker.api.requests import NotServing
from broker.api.transactions import Status, shown
from broker.features.transactions.api import (
    PULSAR_COORDINATORS,
    PULSAR_NAMESPACE,
    TransactionHandle,
    Use,
)
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.client import PulsarClient
from broker.protocols.pulsar.errors import (
    CoordinatorUnavailable,
    WrongTransactionStatus,
    error_fields,
)
from broker.protocols.pulsar.frames import text
from broker.protocols.pulsar.login import ConnectionLogin
from magnetar.errors import InvalidArgument, MetadataError, NotSupported, TransactionNotFound
from magnetar.wire.errors import RETRYABLE

ACTIONS: Final = {0: Status.COMMITTED, 1: Status.ABORTED}
MAX_CONFIRMED: Final = 64


class _WithTransaction(Protocol):
    @property
    def transaction_low(self) -> int: ...

    @property
    def transaction_high(self) -> int: ...


def transaction_id_of(*messages: _WithTransaction) -> int:
    """Return the first transaction id of a command or its batch, or 0. Raises InvalidArgument."""
    for message in messages:
        if low := message.transaction_low:
            return low
        if message.transaction_high:
            raise InvalidArgument(
                f"invalid transaction id ({message.transaction_high},0); begin a new transaction"
            )
    return 0


class PulsarTransactions:
    """Handles the commands that begin, extend and end transactions."""

    def __init__(self, client: PulsarClient, login: ConnectionLogin) -> None:
        self._client = client
        self._login = login
        self._requests = client.broker.transactions
        self._confirmed = FIFOCache[int, None](MAX_CONFIRMED)
        """The latest transactions whose end this connection has confirmed.

        Clients expect that a second end fails. On a new connection it gets the outcome instead,
        because the first response may have been lost.
        """

    def connect(self, request: pb.ConnectCoordinator) -> None:
        """Confirm a coordinator's number. Every broker accepts all valid ones."""
        try:
            _check_coordinator(request.coordinator)
        except InvalidArgument as error:
            self._client.send("error", request_id=request.request_id, **error_fields(error))
        else:
            self._client.send("coordinator_connected", request_id=request.request_id)

    def begin(self, request: pb.NewTransaction) -> None:
        async def work() -> int:
            _check_coordinator(request.coordinator)
            principal = self._login.principal
            begun = await self._requests.begin_without_topic(principal, request.timeout_ms)
            return begun.transaction_id

        self._run("transaction_begun", request.request_id, request.coordinator, work)

    def add_partitions(self, request: pb.AddPartitions) -> None:
        """Register the topics to which a transaction will publish."""
        self._add("partitions_added", request, [Use(text(one)) for one in request.topics])

    def add_subscriptions(self, request: pb.AddSubscriptions) -> None:
        """Register the subscriptions on which a transaction will acknowledge."""
        uses = [Use(text(one.topic), text(one.subscription)) for one in request.subscriptions]
        self._add("subscriptions_added", request, uses)

    def _add(
        self, response: str, request: pb.AddPartitions | pb.AddSubscriptions, uses: list[Use]
    ) -> None:
        async def work() -> int:
            await self._requests.add_uses(self._login.principal, _handle(request), uses)
            return request.transaction_low

        self._run(response, request.request_id, request.transaction_high, work)

    def end(self, request: pb.EndTransaction) -> None:
        """Commit or abort a transaction. A second end on the same connection fails."""

        async def work() -> int:
            number = request.transaction_low
            if (status := ACTIONS.get(request.action)) is None:
                raise NotSupported(f"unknown action {request.action}; commit or abort")
            if number in self._confirmed:
                raise TransactionNotFound(f"{shown(number)} has already ended")
            try:
                await self._requests.end(self._login.principal, _handle(request), status)
            except InvalidArgument as error:
                raise WrongTransactionStatus(str(error)) from None
            self._confirmed[number] = None
            return number

        self._run("transaction_ended", request.request_id, request.transaction_high, work)

    def _run(
        self, response: str, request_id: int, high: int, work: Callable[[], Awaitable[int]]
    ) -> None:
        async def run() -> None:
            try:
                low = await work()
            except (*RETRYABLE, MetadataError, NotServing) as error:
                raise CoordinatorUnavailable(str(error)) from None
            self._client.send(
                response, request_id=request_id, transaction_low=low, transaction_high=high
            )

        # Java's client finds the request by the high half.
        self._client.request(request_id, run(), response, transaction_low=0, transaction_high=high)


def _handle(request: _WithTransaction) -> TransactionHandle:
    return TransactionHandle(PULSAR_NAMESPACE, request.transaction_low)


def _check_coordinator(number: int) -> None:
    if number >= PULSAR_COORDINATORS:
        raise InvalidArgument(
            f"there is no transaction coordinator {number}; use 0 to {PULSAR_COORDINATORS - 1}"
        )
