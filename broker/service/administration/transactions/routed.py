"""Lists the open transactions of all brokers, and aborts one for an operator."""

from dataclasses import asdict
from typing import Final, cast

from broker.access.context import acting_as, require_principal
from broker.access.rules import ABORT_TRANSACTION, Resource, namespace_resource
from broker.api.half_messages import Decide, HalfMessageDecision
from broker.api.requests import SYSTEM, NotPermitted
from broker.api.transactions import Status, id_in
from broker.features.transactions.api import PULSAR_NAMESPACE, TransactionHandle
from broker.service.administration.operation import changes, reads
from broker.service.administration.paging import Rows
from broker.service.administration.routing import Owner, Routing
from broker.service.administration.topics.listing import check_scope
from broker.service.administration.transactions.half_messages import RoutedHalfMessages
from broker.service.administration.transactions.local import (
    COLUMNS,
    OPEN,
    LocalTransactions,
    TransactionFilter,
)
from broker.service.broker import Broker
from magnetar.abridge import quoted
from magnetar.admin.admin import Admin
from magnetar.admin.pages import PageRequest
from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.admin.transaction_values import OpenTransaction, TransactionList
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    ResourceNotFound,
    TransactionConflict,
    TransactionNotFound,
)
from magnetar.scheduled_id import ScheduledId
from magnetar.topic import TopicName

_HALF_MESSAGE: Final = "@scheduled:"


class RoutedTransactions:
    """Serves the admin calls on transactions, for the current principal."""

    def __init__(self, broker: Broker, routing: Routing) -> None:
        self._broker = broker
        self._routing = routing
        self._half_messages = RoutedHalfMessages(routing)
        self._here = LocalTransactions(broker)

    @reads("transactions.list")
    async def list(
        self, wanted: TransactionFilter, page: PageRequest, *, only_here: bool = False
    ) -> TransactionList:
        """Return a page, or with `only_here` this broker's rows up to the end of the page."""
        COLUMNS.check(page)
        check_scope(wanted.tenant, wanted.namespace)
        if only_here:
            return TransactionList(*await self._here.part(wanted, page))

        async def part(broker: Owner, name: str) -> Rows[OpenTransaction]:
            if name == self._broker.settings.broker_id:
                return await self._here.part(wanted, page)
            found = await cast(Admin, broker).transactions.list(**asdict(wanted), page=page)
            return Rows(found.transactions, found.page)

        parts, silent = await self._routing.at_every_broker(part)
        return TransactionList(*COLUMNS.merge(parts, page, silent))

    @changes("transactions.abort")
    async def abort(self, namespace: str, transaction: str) -> None:
        """Abort a transaction that uses the namespace, for which the caller is authorized.

        Raises InvalidArgument if it is already decided, ResourceNotFound, or NotPermitted.
        """
        resource = namespace_resource(namespace)
        if not transaction:
            raise InvalidArgument("give the id of a transaction, or a transactional id")
        wanted = TransactionFilter(namespace=namespace, transaction=transaction)
        with acting_as(SYSTEM):  # the caller may be unable to see its coordinator
            listed = await self.list(wanted, PageRequest())
        if len(listed.transactions) > 1:
            ids = ", ".join(one.id for one in listed.transactions[:3])
            raise InvalidArgument(f"{quoted(transaction)} is ambiguous; give an id, such as {ids}")
        row = next(iter(listed.transactions), None)
        own_id = row.id if row else transaction
        if _HALF_MESSAGE in own_id:
            is_known = await self._roll_back(resource, own_id)
        else:
            is_known = await self._abort(resource, own_id, row)
        if is_known:
            return
        for name, reason in listed.page.unanswered.items():
            raise ConnectionFailed(
                f"cannot find transaction {quoted(transaction)}, but broker {name} may have it:"
                f" {reason}"
            )
        raise ResourceNotFound(
            f"namespace {namespace} has no open transaction {quoted(transaction)}; it may have"
            " ended, so list the transactions again"
        )

    async def _abort(self, namespace: Resource, own_id: str, row: OpenTransaction | None) -> bool:
        """Return False if no coordinator knows the transaction."""
        if (number := id_in(own_id)) is None:
            return False
        homes = [f"{namespace.tenant}/{namespace.namespace}", PULSAR_NAMESPACE]
        if row is not None:
            homes = [PULSAR_NAMESPACE if row.protocol == "pulsar" else row.namespace]
        principal = require_principal()
        is_superuser = await self._broker.access.allows(principal, ABORT_TRANSACTION, Resource())
        for home in homes:
            try:
                earlier = await self._broker.transactions.abort_for_operator(
                    TransactionHandle(home, number), "" if is_superuser else namespace.tenant
                )
            except TransactionNotFound:
                continue
            except TransactionConflict as error:
                raise NotPermitted(str(error)) from None
            # If it was open a moment ago, this call's first attempt may have aborted it.
            was_open = row is not None and row.state == OPEN
            if earlier is Status.COMMITTED or (earlier is Status.ABORTED and not was_open):
                raise _already(own_id, earlier)
            return True
        return False

    async def _roll_back(self, namespace: Resource, own_id: str) -> bool:
        """Return False if the topic does not know the half message."""
        local, _, place = own_id.rpartition("@")
        try:
            topic = TopicName.parse(
                f"persistent://{namespace.tenant}/{namespace.namespace}/{local}"
            )
            decide = Decide(ScheduledId.parse(place), HalfMessageDecision.ROLLBACK, {})
        except InvalidArgument:
            return False
        # A rollback has the same outcome when it is repeated, because producers retry it.
        if await self._half_messages.is_rolled_back(topic.base, decide.scheduled_id):
            raise _already(own_id, Status.ABORTED)
        outcome = await self._half_messages.decide(topic.base, decide)
        if outcome in (ScheduleOutcome.MOVED, ScheduleOutcome.DELIVERED):
            raise _already(own_id, Status.COMMITTED)
        return outcome is ScheduleOutcome.CANCELLED


def _already(own_id: str, status: Status) -> InvalidArgument:
    return InvalidArgument(
        f"transaction {own_id} is already {status.name.lower()}; nothing was changed"
    )
