"""Starts, watches and checks the process that transfers money at one site."""

import signal
import sys
from pathlib import Path

from magnetar import Client, InitialPosition
from server.local.commands import ROOT
from server.local.processes import Child, start
from tests.chaos.waiting import LIMIT_S, require, require_eventually
from tests.chaos.workload.accounts import (
    ACCOUNTS,
    BALANCES,
    JOURNAL,
    TELLERS,
    Balance,
    Evidence,
    Transfer,
    check_accounts,
)
from tests.chaos.workload.checkers import Check
from tests.chaos.workload.history import History, Kind

END = b"end"


class Transfers:
    def __init__(self, url: str, token: str, folder: Path, timeout_s: float) -> None:
        self._url, self._token, self._folder, self._timeout_s = url, token, folder, timeout_s
        self._history = History(folder / "transfers.jsonl")
        self._teller: Child | None = None

    async def prepare(self, client: Client) -> None:
        for topic, partitions in ((BALANCES, 2), (JOURNAL, 0)):
            await client.admin.topics.create(topic, partitions)
            await client.admin.policies.set({"retention_minutes": -1}, topic=topic)
        await client.admin.subscriptions.create(BALANCES, TELLERS, InitialPosition.Earliest)
        async with await client.create_producer(BALANCES) as producer:
            for account in range(ACCOUNTS):
                await producer.send(Balance(account).payload, partition_key=str(account))

    def start(self) -> None:
        """Start the process. If it is running, kill it first."""
        if self._teller is not None:
            self._teller.kill()
        arguments = self._url, str(self._history.path), str(self._timeout_s)
        self._teller = start(
            "teller",
            [sys.executable, "-m", "tests.chaos.workload.teller", *arguments],
            self._folder / "teller.log",
            {"PYTHONPATH": f"{ROOT}:{ROOT / 'client'}", "MAGNETAR_TOKEN": self._token},
        )

    async def progress(self) -> None:
        """Wait until a transfer that begins from now on is committed."""
        seen = len(self._history.events())

        def is_committed() -> bool:
            require(self._teller.alive, f"the teller exited:\n{self._teller.log_end()}")
            events = self._history.events()[seen:]
            fresh = {one.message for one in events if one.kind is Kind.SENT}
            return any(one.kind is Kind.CONFIRMED and one.message in fresh for one in events)

        await require_eventually("a new transfer is committed", is_committed, 0.1)

    async def finish(self, client: Client) -> list[Check]:
        """Stop the process, and check what the bookies have stored."""
        self._teller.signal(signal.SIGTERM)
        await require_eventually("the teller exits", lambda: not self._teller.alive)
        require(not self._teller.process.returncode, f"teller failed:\n{self._teller.log_end()}")
        published = [*map(Balance.parse, await _stored(client, BALANCES))]
        journal = [*map(Transfer.parse, await _stored(client, JOURNAL))]
        backlog = await client.admin.subscriptions.peek(BALANCES, TELLERS, 1_000)
        unacknowledged = [Balance.parse(one.data) for one in backlog if one.data != END]
        return check_accounts(Evidence(self._history.events(), journal, published, unacknowledged))

    def close(self) -> None:
        if self._teller is not None:
            self._teller.kill()
        self._history.close()


async def _stored(client: Client, topic: str) -> list[bytes]:
    """Read each partition up to a new message, which arrives when no transaction is open."""
    await client.admin.topics.unload(topic)
    found = []
    partitions = range(await client.partitions_of(topic))
    for partition in [f"{topic}-partition-{one}" for one in partitions] or [topic]:
        async with await client.create_producer(partition) as producer:
            await producer.send(END)
        async with await client.create_reader(partition, InitialPosition.Earliest) as reader:
            while (data := (await reader.read_next(int(LIMIT_S * 1000))).data) != END:
                found.append(data)
    return found
