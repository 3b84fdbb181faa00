"""The blocking transaction."""

from types import TracebackType
from typing import Self

from magnetar.errors import InvalidArgument
from magnetar.sync.loop_thread import Blocking
from magnetar.transactions.transaction import Transaction as AsyncTransaction


class Transaction(Blocking):
    """Publishes and acknowledges messages atomically. Create it with `Client.transaction`.

    This is the blocking form of `magnetar.Transaction`, whose methods document the exceptions.
    `with` commits at the end of the block, or aborts if the block raises.
    """

    def __init__(self, transaction: AsyncTransaction) -> None:
        super().__init__()
        self._transaction = transaction

    def commit(self) -> None:
        """Wait for the transaction's sends and acknowledgements, and then make them take effect.

        See `magnetar.Transaction.commit`.
        """
        self._run(self._transaction.commit())

    def abort(self) -> None:
        """Discard the transaction's messages, and redeliver those that it has acknowledged.

        See `magnetar.Transaction.abort`.
        """
        self._run(self._transaction.abort())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        run = self._run if error is None else self._run_close
        run(self._transaction.__aexit__(kind, error, trace))


def unwrapped(transaction: Transaction | None) -> AsyncTransaction | None:
    """Return the argument for the asynchronous SDK."""
    if transaction is None:
        return None
    if not isinstance(transaction, Transaction):
        raise InvalidArgument(
            f"invalid transaction of type {type(transaction).__name__}: it must come from"
            " `transaction()` of the blocking client"
        )
    return transaction._transaction
