"""The gRPC calls that list and abort transactions, and the one that carries their steps."""

from collections.abc import Iterable, Sequence

from broker.api.transactions import ProducerEpoch, Status, TransactionInfo
from broker.features.transactions.api import Action, StepResult, TransactionStep, Use
from broker.protocols.rpc.administration.peers import Peers
from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from broker.service.administration.transactions.local import TransactionFilter
from magnetar.admin.codec import fill, page_of
from magnetar.admin.transport import invoke
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.wire import admin_pb2 as pb
from magnetar.wire.errors import to_error, to_exception
from metadata.brokers import BrokerRegistration


class TransactionCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._router = administration.steps.transaction_router
        self._transactions = administration.transactions

    @serves(ops.RoutedTransactions.list)
    async def ListTransactions(
        self, request: pb.ListTransactionsRequest, reply: pb.TransactionsReply
    ) -> None:
        wanted = TransactionFilter(request.tenant, request.namespace, request.transaction)
        page = page_of(request.page)
        fill(reply, await self._transactions.list(wanted, page, only_here=request.forwarded))

    @serves(ops.RoutedTransactions.abort)
    async def AbortTransaction(self, request: pb.AbortTransactionRequest, _: pb.DoneReply) -> None:
        await self._transactions.abort(request.namespace, request.transaction)

    @serves(ops.BETWEEN_BROKERS)
    async def StepTransaction(
        self, request: pb.StepTransactionRequest, reply: pb.StepTransactionReply
    ) -> None:
        if request.action not in [*Action]:
            raise InvalidArgument(f"unknown action {request.action!r:.100} for a transaction")
        one = request.transaction
        info = TransactionInfo(
            transaction_id=one.transaction_id,
            coordinator=one.coordinator,
            role=one.role,
            timeout_ms=one.timeout_ms,
            begun_ms=one.begun_ms,
            transactional_id=one.transactional_id,
            producer=ProducerEpoch(one.producer_id, one.producer_epoch),
        )
        step = TransactionStep(
            Action(request.action), info, [*request.participants], _uses(request.uses)
        )
        results = await self._router.receive(step, request.topics)
        for result in (results[topic] for topic in request.topics):
            if isinstance(result, MagnetarError):
                reply.results.add(error=to_error(result))
            else:
                reply.results.add(**result._asdict() | {"uses": _encoded(result.uses)})


async def send_step(
    peers: Peers, broker: BrokerRegistration, step: TransactionStep, topics: Sequence[str]
) -> dict[str, StepResult | MagnetarError]:
    fields = step.transaction._asdict()
    fields["producer_id"], fields["producer_epoch"] = fields.pop("producer")
    request = pb.StepTransactionRequest(
        topics=topics,
        action=step.action,
        transaction=pb.TransactionInfo(**fields),
        participants=step.participants,
        uses=_encoded(step.uses),
    )
    transport = peers.transport(str(broker.address))
    reply = await invoke(transport, "StepTransaction", request, pb.StepTransactionReply)
    return {
        topic: to_exception(one.error)
        if one.HasField("error")
        else StepResult(
            one.transaction_id,
            Status(one.status),
            one.begun_ms,
            one.timeout_ms,
            _uses(one.uses),
            one.added,
        )
        for topic, one in zip(topics, reply.results, strict=True)
    }


def _uses(uses: Iterable[pb.TransactionUse]) -> list[Use]:
    return [Use(one.topic, one.subscription) for one in uses]


def _encoded(uses: Iterable[Use]) -> list[pb.TransactionUse]:
    return [pb.TransactionUse(**one._asdict()) for one in uses]
