"""The identity and the state of a transaction, which each topic that it uses knows."""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple


class Status(IntEnum):
    OPEN = 0
    COMMITTED = 1
    ABORTED = 2


class ProducerEpoch(NamedTuple):
    """One instance of a producer with a transactional id. A later one fences it."""

    producer_id: int = 0
    epoch: int = 0


NO_PRODUCER: Final = ProducerEpoch()


class TransactionInfo(NamedTuple):
    transaction_id: int = 0
    coordinator: str = ""
    """The full name of the internal topic that stores the transaction."""
    role: str = ""
    """The only role that may extend or end a transaction without a transactional id."""
    timeout_ms: int = 0
    begun_ms: int = 0
    """It increases with each transaction of a transactional id."""
    transactional_id: str = ""
    producer: ProducerEpoch = NO_PRODUCER


def shown(transaction_id: int) -> str:
    """Return the name of a transaction in errors and statistics."""
    return f"transaction {transaction_id:016x}"
