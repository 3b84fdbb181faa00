"""The messages of the transfers between accounts, and their checkers. This module does no I/O."""

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from tests.chaos.workload.checkers import Check
from tests.chaos.workload.history import Event, Kind

BALANCES: Final = "balances"
JOURNAL: Final = "journal"
TELLERS: Final = "tellers"
ACCOUNTS: Final = 20
OPENING_AMOUNT: Final = 1_000
TOTAL: Final = ACCOUNTS * OPENING_AMOUNT


class Transfer(NamedTuple):
    name: str
    source: int
    target: int
    amount: int

    @classmethod
    def parse(cls, payload: bytes) -> Transfer:
        return cls(*json.loads(payload))

    @property
    def payload(self) -> bytes:
        return json.dumps(self).encode()

    def change_of(self, account: int) -> int:
        return self.amount * ((account == self.target) - (account == self.source))


class Balance(NamedTuple):
    account: int
    amount: int = OPENING_AMOUNT
    version: int = 0
    transfer: str = ""
    """The name of the transfer that has published it."""

    @classmethod
    def parse(cls, payload: bytes) -> Balance:
        return cls(*json.loads(payload))

    @property
    def payload(self) -> bytes:
        return json.dumps(self).encode()

    def after(self, transfer: Transfer) -> Balance:
        amount = self.amount + transfer.change_of(self.account)
        return Balance(self.account, amount, self.version + 1, transfer.name)


@dataclass(frozen=True, slots=True)
class Evidence:
    events: Sequence[Event]
    """A transfer is CONFIRMED if it was committed, and REFUSED if it was aborted."""
    journal: Sequence[Transfer]
    published: Sequence[Balance]
    unacknowledged: Sequence[Balance]

    def names(self, kind: Kind) -> set[str]:
        return {event.message for event in self.events if event.kind is kind}


def _wrong_totals(evidence: Evidence) -> Iterator[str]:
    if (total := sum(one.amount for one in evidence.unacknowledged)) != TOTAL:
        yield f"the total is {total}"
    for account in range(ACCOUNTS):
        found = [one.amount for one in evidence.unacknowledged if one.account == account]
        amount = OPENING_AMOUNT + sum(one.change_of(account) for one in evidence.journal)
        if found != [amount]:
            yield f"account {account} has {found}, but the journal says {amount}"


def _wrong_transfers(evidence: Evidence) -> Iterator[str]:
    entries = Counter(one.name for one in evidence.journal)
    balances = Counter(one.transfer for one in evidence.published if one.transfer)
    begun, committed, aborted = map(evidence.names, (Kind.SENT, Kind.CONFIRMED, Kind.REFUSED))
    for name in sorted({*begun, *entries, *balances}):
        if name in committed:
            told, allowed = "committed", [(1, 2)]
        elif name in aborted or name not in begun:
            told, allowed = "aborted" if name in begun else "never begun", [(0, 0)]
        else:
            told, allowed = "unknown", [(0, 0), (1, 2)]
        if (entries[name], balances[name]) not in allowed:
            yield f"{name} ({told}) has {entries[name]} entries and {balances[name]} balances"
    for name in sorted(evidence.names(Kind.ERROR)):
        yield f"the cluster has forgotten the outcome of {name}"


def check_accounts(evidence: Evidence) -> list[Check]:
    begun, committed, aborted = (
        len(evidence.names(kind)) for kind in (Kind.SENT, Kind.CONFIRMED, Kind.REFUSED)
    )
    return [
        Check(
            "total",
            f"The accounts still hold {TOTAL:,} together, and each agrees with the journal (X6).",
            [*_wrong_totals(evidence)],
        ),
        Check(
            "transfers",
            f"Each transfer was applied once or not at all, as its client was told: {committed:,}"
            f" committed, {aborted:,} aborted, {begun - committed - aborted:,} unknown (X3, X5).",
            [*_wrong_transfers(evidence)],
        ),
    ]
