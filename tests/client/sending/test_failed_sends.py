"""Every message is stored, or the program gets its error."""

import asyncio
import sys

import pytest

from magnetar import Client, ProducerAccessMode, sync
from magnetar.errors import BacklogQuotaExceeded, NotSupported, ProducerFenced, TopicTerminated
from magnetar.interceptors import ProducerInterceptor
from magnetar.sync import THREAD
from tests.client.partitioned import place
from tests.support.waiting import eventually

FENCING = ProducerAccessMode.ExclusiveWithFencing


async def settled(*tickets):
    """Wait for the outcomes without looking at them."""
    for ticket in tickets:
        done = asyncio.Event()
        ticket.add_done_callback(lambda _, done=done: done.set())
        await done.wait()


@pytest.mark.extended
@pytest.mark.parametrize("interceptors", [[], [ProducerInterceptor()]], ids=["plain", "observed"])
@pytest.mark.parametrize("partitions", [0, 2])
@pytest.mark.parametrize("call", ["flush", "close", "client"])
async def test_messages_queued_in_a_fenced_producer_are_reported_once(
    call, partitions, interceptors
):
    async with place() as here:
        await here.create("t", partitions)
        await here.client.admin.policies.set(
            {"backlog_quota_bytes": 100, "backlog_quota_policy": "producer_hold"}, topic="t"
        )
        await here.client.subscribe("t", "s")
        client = Client(here.broker.url)
        producer = await client.create_producer("t", interceptors=interceptors)
        await producer.send(bytes(3000), partition_key="k")
        tickets = await producer.send_many([b"held"] * 10, partition_key="k")
        await here.client.create_producer("t", access_mode=FENCING)
        await settled(*tickets)
        await client.create_producer("another")

        with pytest.raises(ProducerFenced):
            await (client.close() if call == "client" else getattr(producer, call)())

        await producer.close()
        await client.close()


def test_the_end_of_a_blocking_with_block_reports_failed_messages(url):
    with sync.Client(url) as client:
        producer = client.create_producer("t")
        client.admin.topics.terminate("t")
        with pytest.raises(TopicTerminated), producer:
            tickets = producer.send_many([b"late"])
            THREAD.run(eventually(tickets.done))


async def test_awaiting_one_message_does_not_report_the_others_of_its_batch(client, cluster):
    cluster.receipts.append("BACKLOG_QUOTA_EXCEEDED")
    producer = await client.create_producer("t")
    producer.send(b"not awaited")
    awaited = producer.send(b"awaited")
    for _ in range(2):
        with pytest.raises(BacklogQuotaExceeded):
            await awaited

    with pytest.raises(BacklogQuotaExceeded):
        await producer.flush()


async def test_a_failure_is_reported_although_a_wait_for_it_was_cancelled(client, cluster):
    cluster.receipts.append("BACKLOG_QUOTA_EXCEEDED")
    cluster.hold_receipts = asyncio.Event()
    producer = await client.create_producer("t", batching_enabled=False)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(producer.send(b"refused"), 0.001)
    cluster.hold_receipts.set()
    await producer.send(b"stored")

    with pytest.raises(BacklogQuotaExceeded):
        await producer.close()


async def test_one_unseen_failure_among_many_is_reported(client, cluster):
    cluster.receipts.extend(["BACKLOG_QUOTA_EXCEEDED"] * 99 + ["NOT_SUPPORTED"])
    producer = await client.create_producer("t", batching_enabled=False)
    tickets = [producer.send(b"x") for _ in range(100)]
    await settled(*tickets)
    await asyncio.gather(*tickets[:-1], return_exceptions=True)

    with pytest.raises(NotSupported):
        await producer.flush()


async def test_the_error_of_send_many_stands_for_all_its_messages(client, cluster):
    cluster.receipts.append("TOPIC_TERMINATED")
    async with await client.create_producer("t", batching_enabled=False) as producer:
        with pytest.raises(TopicTerminated):
            await (await producer.send_many([b"a", b"b", b"c"]))


async def test_a_program_that_ends_without_closing_logs_its_failed_messages(
    client, cluster, caplog
):
    cluster.receipts.append("BACKLOG_QUOTA_EXCEEDED")
    producer = await client.create_producer("t")
    await settled(producer.send(b"refused"))

    producer._task.cancel()
    await asyncio.wait({producer._task})

    assert "the producer ends with failed messages" in caplog.text
    with pytest.raises(BacklogQuotaExceeded):
        await producer.close()


@pytest.mark.extended
@pytest.mark.parametrize("partitions", [0, 2])
async def test_produce_ends_at_a_refusal_while_its_input_is_still_open(partitions):
    async with place() as here:
        await here.create("t", partitions)
        await here.client.admin.policies.set(
            {"backlog_quota_bytes": 100, "backlog_quota_policy": "producer_reject"}, topic="t"
        )
        await here.client.subscribe("t", "s")
        await (await here.client.create_producer("t")).send(bytes(3000), partition_key="k")
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "magnetar",
            "produce",
            "t",
            "--key",
            "k",
            "--url",
            here.broker.url,
            stdin=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            process.stdin.write(b"refused\n")
            errors = await asyncio.wait_for(process.stderr.read(), 30)
        finally:
            process.stdin.close()
            await process.wait()

    assert process.returncode == 1
    assert b"0 messages are durable" in errors and b"backlog" in errors
