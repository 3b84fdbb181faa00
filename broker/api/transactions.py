"""The identity and the state of a transaction, which each topic that it uses knows."""

import re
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
    """The role that began it. Without a transactional id, no other may extend or end it."""
    timeout_ms: int = 0
    begun_ms: int = 0
    """It increases with each transaction of a transactional id."""
    transactional_id: str = ""
    producer: ProducerEpoch = NO_PRODUCER


def shown(transaction_id: int) -> str:
    """Return the name of a transaction in errors and statistics."""
    return f"transaction {id_text(transaction_id)}"


def id_text(transaction_id: int) -> str:
    """Return the id as operators see and give it."""
    return f"{transaction_id:016x}"


def id_in(text: str) -> int | None:
    """Return the id that `id_text` has formatted, or None if the text is something else."""
    return int(text, 16) if re.fullmatch("[0-9a-f]{16}", text) else None


def id_named_in(sentence: str) -> str:
    """Return the id of the first transaction that a sentence has `shown`, or ""."""
    return found[1] if (found := re.search("transaction ([0-9a-f]{16})", sentence)) else ""
