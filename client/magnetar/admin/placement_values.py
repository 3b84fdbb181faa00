"""Which bookies store the ledgers of a topic."""

from dataclasses import dataclass
from typing import Final

from magnetar.errors import InvalidArgument

MAX_LEDGERS: Final = 1_000
MAX_OFFSET: Final = (1 << 32) - 1


@dataclass(frozen=True, slots=True)
class FragmentPlacement:
    """Consecutive entries of a ledger that are striped over one ensemble.

    Attributes:
        first_entry: The id of the first entry.
        entries: The number of entries, or -1 if it is unknown.
        bookies: The ids of the ensemble's bookies. Each entry is on `write_quorum` of them.
    """

    first_entry: int
    entries: int
    bookies: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class LedgerPlacement:
    """Where one ledger is stored.

    Attributes:
        ledger_id: The ledger's id.
        partition: The partition that has it, or -1 if the topic is not partitioned.
        use: What it stores, as in `LedgerSpace`. `"messages"` is the topic's log.
        state: `"open"`, `"in_recovery"` or `"closed"`.
        entries: The number of entries, or -1 if too few of its bookies respond.
        size_bytes: The size of one copy. 0 if it is unknown.
        offloaded: Whether the object store has the ledger.
        write_quorum: The number of bookies that get each entry.
        ack_quorum: The number of bookies that must confirm each entry.
        fragments: The fragments, oldest first. Empty if only the object store has the ledger.
    """

    ledger_id: int
    partition: int
    use: str
    state: str
    entries: int
    size_bytes: int
    offloaded: bool = False
    write_quorum: int = 0
    ack_quorum: int = 0
    fragments: tuple[FragmentPlacement, ...] = ()


@dataclass(frozen=True, slots=True)
class TopicPlacement:
    """Where the ledgers of a topic are stored.

    Attributes:
        topic: The topic's full name.
        ledgers: The selected ledgers, by partition and then oldest first.
        total_ledgers: The number of all ledgers of the topic.
        bookies_down: The bookies of the selected ledgers that are down.
    """

    topic: str
    ledgers: tuple[LedgerPlacement, ...] = ()
    total_ledgers: int = 0
    bookies_down: tuple[str, ...] = ()


def check_range(*, offset: int, limit: int) -> None:
    """Raise InvalidArgument unless these numbers can select ledgers."""
    if not 1 <= limit <= MAX_LEDGERS:
        raise InvalidArgument(f"invalid limit {limit}: give a number from 1 to {MAX_LEDGERS:,}")
    if not 0 <= offset <= MAX_OFFSET:
        raise InvalidArgument(f"invalid offset {offset}: give a number from 0 to {MAX_OFFSET:,}")
