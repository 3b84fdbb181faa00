"""The replication settings of a ledger."""

from dataclasses import dataclass
from typing import override

from magnetar.errors import InvalidArgument, NotEnoughBookies


@dataclass(frozen=True, slots=True)
class Quorums:
    """The ensemble size, write quorum and ack quorum of a ledger (R1).

    Entries are striped over `ensemble_size` bookies. Each entry is sent to `write_quorum` bookies,
    and counts as stored once `ack_quorum` bookies have acknowledged it.
    """

    ensemble_size: int = 3
    write_quorum: int = 3
    ack_quorum: int = 2

    def __post_init__(self) -> None:
        if not self.ensemble_size >= self.write_quorum >= self.ack_quorum >= 1:
            raise InvalidArgument(
                f"invalid quorums {self.ensemble_size}/{self.write_quorum}/{self.ack_quorum}: they"
                " must satisfy ensemble >= write >= ack >= 1"
            )

    @property
    def negatives_needed(self) -> int:
        """How many bookies must report an entry as absent to prove that it was never confirmed."""
        return self.write_quorum - self.ack_quorum + 1

    def fitted(self, writable: int) -> Quorums:
        """Return the quorums for a new ledger, reduced to fit the number of writable bookies.

        The ack quorum is never lowered. Raises NotEnoughBookies if there are too few bookies for
        the ack quorum.
        """
        if writable < self.ack_quorum:
            raise NotEnoughBookies(
                f"too few writable bookies: {self.ack_quorum} needed (policy ack_quorum),"
                f" {writable} available; start more bookies, or free disk space"
            )
        ensemble_size = max(self.ack_quorum, min(self.ensemble_size, writable))
        return Quorums(ensemble_size, min(self.write_quorum, ensemble_size), self.ack_quorum)

    @override
    def __str__(self) -> str:
        return f"{self.ensemble_size}/{self.write_quorum}/{self.ack_quorum}"
