"""A client process that transfers money between accounts, in transactions.

    python -m tests.chaos.workload.teller URL HISTORY TIMEOUT_S

An account's balance is its one unacknowledged message. A transfer acknowledges two balances, and
publishes two new ones and a journal entry. So any part that is lost or repeated shows in the total.
At SIGTERM the process finishes its transfers.
"""

import asyncio
import random
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from magnetar import Client, Consumer, ConsumerType, Message, Transaction
from magnetar.errors import OperationTimeout, TransactionAborted, TransactionNotFound
from tests.chaos.workload.accounts import BALANCES, JOURNAL, TELLERS, Balance, Transfer
from tests.chaos.workload.history import History, Kind

CONSUMERS: Final = 3
PAUSE_S: Final = 0.5
ABORTED_SHARE: Final = 0.1
TRANSACTION_TIMEOUT_S: Final = 10.0


async def _two_accounts(consumer: Consumer, stopping: asyncio.Event) -> list[Message]:
    """Return the balances of two accounts. After a fault, one may be outdated or held elsewhere."""
    held: dict[int, Message] = {}
    while len(held) < 2 and not stopping.is_set():
        with suppress(OperationTimeout):
            message = await consumer.receive(200)
            balance = Balance.parse(message.data)
            other = held.get(balance.account)
            if other is None or Balance.parse(other.data).version <= balance.version:
                held[balance.account] = message
    return [*held.values()]


async def _commit(transaction: Transaction) -> Kind:
    while True:
        try:
            await transaction.commit()
        except OperationTimeout:
            continue
        except TransactionAborted:
            return Kind.REFUSED
        except TransactionNotFound:
            return Kind.ERROR
        return Kind.CONFIRMED


async def _work(client: Client, history: History, stopping: asyncio.Event) -> None:
    consumer = await client.subscribe(
        BALANCES, TELLERS, consumer_type=ConsumerType.Shared, receiver_queue_size=2
    )
    balances, journal = [await client.create_producer(one) for one in (BALANCES, JOURNAL)]
    while len(messages := await _two_accounts(consumer, stopping)) == 2:
        source, target = (Balance.parse(one.data) for one in messages)
        name = f"{random.getrandbits(64):016x}"
        transfer = Transfer(name, source.account, target.account, random.randint(1, 99))
        history.record(Kind.SENT, message=name)
        transaction = client.transaction(TRANSACTION_TIMEOUT_S)
        acknowledgements = consumer.acknowledge_many(messages, transaction=transaction)
        for one in (source.after(transfer), target.after(transfer)):
            balances.send(one.payload, partition_key=str(one.account), transaction=transaction)
        ticket = journal.send(transfer.payload, transaction=transaction)
        # An open transaction is what a fault should meet.
        await asyncio.sleep(random.uniform(0, 2 * PAUSE_S))
        if random.random() < ABORTED_SHARE:
            await asyncio.gather(acknowledgements, ticket, return_exceptions=True)
            await transaction.abort()
        history.record(await _commit(transaction), message=name)


async def main(url: str, path: str, timeout_s: str) -> None:
    history, stopping = History(Path(path)), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    async with (
        Client(url, operation_timeout_seconds=float(timeout_s)) as client,
        asyncio.TaskGroup() as tasks,
    ):
        for _ in range(CONSUMERS):
            tasks.create_task(_work(client, history, stopping))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
