"""What the clients of transactions did and saw, and the rules that this must satisfy.

Each message has a value of its own. A transaction counts as committed if its client was told so, or
if anyone has read one of its messages.
"""

import zlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from broker.api.transactions import Status

KEYS = 12


def key_of(value: str) -> str:
    return f"k{zlib.crc32(value.encode()) % KEYS}"


@dataclass(eq=False)
class Transaction:
    name: str
    epoch: int | None = None
    """The epoch of the one transactional id, if a Kafka producer runs it."""
    pipeline: str = ""
    inputs: Sequence[str] = ()
    """The messages that it acknowledges for the pipeline."""
    outputs: dict[str, str] = field(default_factory=dict)
    """The topic of each message."""
    may_commit: bool = False
    is_fenced: bool = False
    told: Status = Status.OPEN
    is_read: bool = False

    @property
    def is_committed(self) -> bool:
        return self.told is Status.COMMITTED or self.is_read


class Scan(NamedTuple):
    """What one reader got from the beginning of a topic, up to its last value or to the end."""

    reader: str
    topic: str
    values: Sequence[str]
    is_compacted: bool = False
    is_final: bool = False


class TransactionHistory:
    """Each pipeline must process the topic `source`, and each site has all topics."""

    def __init__(self, source: str, pipelines: Sequence[str], sites: Sequence[str]) -> None:
        self._source, self.pipelines, self._sites = source, pipelines, sites
        self.transactions: list[Transaction] = []
        self.by_id: dict[int, Transaction] = {}
        """Those whose clients know their id. Kafka's producers do not."""
        self._writers: dict[str, Transaction] = {}
        self._offsets: dict[tuple[str, str], int] = {}
        """Where each site has a value."""
        self._received: set[tuple[str, str]] = set()
        self._scans: list[Scan] = []
        self._epoch = -1
        self.confirmed = 0
        self.violations: list[str] = []

    # --- writers

    def begin(self, client: str, **details) -> Transaction:
        self.transactions.append(Transaction(f"{client}.{len(self.transactions)}", **details))
        return self.transactions[-1]

    def values(self, transaction: Transaction, topic: str, count: int) -> list[str]:
        """Return new messages, which the client is about to send."""
        values = [f"{transaction.name}/{len(transaction.outputs) + n}" for n in range(count)]
        transaction.outputs |= dict.fromkeys(values, topic)
        self._writers |= dict.fromkeys(values, transaction)
        return values

    def initialized(self, epoch: int) -> None:
        self._epoch = max(self._epoch, epoch)

    def committing(self, transaction: Transaction) -> None:
        """Note that all its requests have succeeded, and that the client now asks to commit."""
        transaction.may_commit = True
        transaction.is_fenced = transaction.epoch is not None and transaction.epoch < self._epoch

    def told(self, transaction: Transaction, status: Status) -> None:
        if transaction.told not in (Status.OPEN, status):
            self.violations.append(
                f"X3 {transaction.name} was {transaction.told.name}, and then {status.name}"
            )
        transaction.told = status

    # --- readers

    def read(self, reader: str, site: str, value: str, offset: int | None = None) -> None:
        writer = self._writers[value]
        if writer.may_commit:
            writer.is_read = True
        else:
            self.violations.append(f"X5 {reader} read {value}, which is open or aborted")
        if offset is not None and self._offsets.setdefault((site, value), offset) != offset:
            self.violations.append(f"{value} is stored twice at site {site}")

    def received(self, reader: str, site: str, value: str, offset: int) -> None:
        """Note a delivery to the subscription that must get every committed message."""
        self.read(reader, site, value, offset)
        self._received.add((site, value))

    def scanned(self, scan: Scan) -> None:
        self._scans.append(scan)

    def delivered_at(self, site: str) -> set[str]:
        return {value for place, value in self._received if place == site}

    # --- checks

    def _committed(self) -> Iterator[Transaction]:
        return (one for one in self.transactions if one.is_committed)

    def _processors(self) -> dict[tuple[str, str], list[str]]:
        found = defaultdict(list)
        for one in self._committed():
            for value in one.inputs:
                found[one.pipeline, value].append(one.name)
        return found

    def missing(self) -> Iterator[str]:
        """Yield what must still happen."""
        processors = self._processors()
        for one in self._committed():
            for value, topic in one.outputs.items():
                for site in self._sites:
                    if (site, value) not in self._received:
                        yield f"{value} is committed, but site {site} did not deliver it in {topic}"
                for pipeline in self.pipelines if topic == self._source else ():
                    if (pipeline, value) not in processors:
                        yield f"X6 no committed transaction of {pipeline} has processed {value}"

    def check(self) -> list[str]:
        found = [*self.violations]
        for one in self._committed():
            if one.told is Status.ABORTED:
                found.append(f"X5 {one.name} was aborted, but is read")
            elif not one.may_commit:
                found.append(f"X3 {one.name} is committed, although its client never asked for it")
            elif one.is_fenced:
                found.append(f"X7 {one.name} is committed after a later epoch began")
        found += [
            f"X6 {value} is acknowledged by {' and '.join(names)}"
            for (_, value), names in self._processors().items()
            if len(names) > 1
        ]
        logs: defaultdict[str, list[str]] = defaultdict(list)
        for site, value in sorted(self._offsets, key=self._offsets.__getitem__):
            if site == self._sites[0] and self._writers[value].is_committed:
                logs[self._writers[value].outputs[value]].append(value)
        for scan in self._scans:
            found += _skipped(scan, logs[scan.topic])[:1]
        return [*found, *self.missing()]


def _skipped(scan: Scan, log: list[str]) -> list[str]:
    got, latest = {*scan.values}, {key_of(value): value for value in log}
    reached = max((at + 1 for at, value in enumerate(log) if value in got), default=0)
    return [
        f"X5 {scan.reader} skipped the committed {value} in {scan.topic}"
        for value in (log if scan.is_final else log[:reached])
        if value not in got and not (scan.is_compacted and latest[key_of(value)] != value)
    ]
