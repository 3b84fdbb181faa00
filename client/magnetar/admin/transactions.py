"""The open transactions of all protocols."""

from magnetar.admin.codec import page_message, read
from magnetar.admin.pages import PageRequest
from magnetar.admin.transaction_values import TransactionList
from magnetar.admin.transport import Transport, invoke
from magnetar.wire import admin_pb2 as pb


class Transactions:
    """Lists and aborts open transactions, as `client.admin.transactions`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(
        self,
        *,
        tenant: str = "",
        namespace: str = "",
        transaction: str = "",
        page: PageRequest | None = None,
    ) -> TransactionList:
        """List the transactions in the topics whose statistics the caller may see.

        No topic is loaded, so RocketMQ's half messages are listed only for loaded topics, and at
        most 1,000 per partition.

        Args:
            tenant: Only those that use this tenant.
            namespace: Only those that use this namespace, as tenant/namespace.
            transaction: Only those with exactly this id or transactional id.
            page: The rows to return. It searches the ids, the user and the topics, and sorts by
                `id`, `transactional_id`, `user`, `age`, `timeout` or `state`.

        Returns:
            One page of the list.
        """
        request = pb.ListTransactionsRequest(
            tenant=tenant,
            namespace=namespace,
            transaction=transaction,
            page=page_message(page or PageRequest()),
        )
        reply = await invoke(self._transport, "ListTransactions", request, pb.TransactionsReply)
        return read(TransactionList, reply)

    async def abort(self, transaction: str, *, namespace: str = "public/default") -> None:
        """Abort an open transaction as its timeout would, or roll back a half message.

        Its messages are discarded, and its acknowledgements and offsets are released. Its
        producer's commit fails, and a Kafka producer is fenced.

        Args:
            transaction: Its id, or the transactional id whose open transaction to abort.
            namespace: A namespace that it uses, as tenant/namespace.

        Raises:
            InvalidArgument: It is already committed or aborted. The message says which.
            ResourceNotFound: It is unknown, or ended so long ago that its outcome is forgotten.
            Unauthorized: The caller is no administrator of the tenant; or the transaction uses
                several tenants, and the caller is no superuser.
        """
        request = pb.AbortTransactionRequest(namespace=namespace, transaction=transaction)
        await invoke(self._transport, "AbortTransaction", request, pb.DoneReply)
