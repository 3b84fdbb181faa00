"""An operator's abort at the coordinator."""

import asyncio

import pytest

from broker.api.transactions import Status
from magnetar.errors import TransactionAborted, TransactionConflict, TransactionNotFound
from tests.broker.features.transactions.conftest import (
    OTHER,
    RELOADS,
    Transaction,
    publish,
    read_all,
    reload,
)
from tests.broker.world import TOPIC


def abort(transaction: Transaction, tenant: str = ""):
    return transaction.node.broker.transactions.abort_for_operator(transaction.handle, tenant)


@RELOADS
async def test_the_abort_is_final_although_the_coordinator_is_loaded_again(node, how):
    transaction = await Transaction.begin(node)
    await transaction.send(b"x")
    await publish(node, b"after")
    await reload(node, how, transaction.coordinator)

    assert await abort(transaction, "public") is Status.OPEN

    await reload(node, how, transaction.coordinator)
    assert await read_all(node) == [b"after"]
    assert await abort(transaction) is Status.ABORTED
    with pytest.raises(TransactionAborted):
        await transaction.commit()


async def test_of_a_commit_and_an_abort_exactly_one_wins_in_all_topics(node):
    async def after(turns: int, call):
        for _ in range(turns):
            await asyncio.sleep(0)
        return await call

    committed = []
    for number in range(8):
        transaction, payload = await Transaction.begin(node, TOPIC, OTHER), b"%d" % number
        for topic in (TOPIC, OTHER):
            await transaction.send(payload, topic=topic)
        refusal, earlier = await asyncio.gather(
            after(4, transaction.commit()),
            after(number * number, abort(transaction)),
            return_exceptions=True,
        )
        assert earlier is (Status.COMMITTED if refusal is None else Status.OPEN)
        assert refusal is None or isinstance(refusal, TransactionAborted)
        committed += [payload] * (refusal is None)

    assert 0 < len(committed) < 8
    assert await read_all(node) == await read_all(node, OTHER) == committed


async def test_a_tenant_cannot_abort_what_another_tenant_takes_part_in(node):
    await node.broker.catalog.obtain_namespace("shop", "sales")
    transaction = await Transaction.begin(node, TOPIC, "persistent://shop/sales/t")

    with pytest.raises(TransactionNotFound):
        await abort(transaction, "stranger")
    with pytest.raises(TransactionConflict, match="ask a superuser"):
        await abort(transaction, "shop")

    await transaction.commit()
    with pytest.raises(TransactionNotFound):
        await abort(transaction, "stranger")
