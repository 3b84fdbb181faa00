"""A worker gives prefetched messages back only if another consumer can take them."""

import asyncio

import pytest

from magnetar import ConsumerType
from magnetar.handlers import adaptive_prefetch
from tests.client.resizing.keyed import WAIT_MS, running_cluster
from tests.support.waiting import eventually

JOBS = 400
SLOW_JOB = 300


@pytest.mark.extended
@pytest.mark.parametrize("partitions", [0, 4])
@pytest.mark.parametrize("gets_a_peer", [False, True])
async def test_a_slow_job_returns_the_prefetch_only_for_a_peer(
    monkeypatch, partitions, gets_a_peer
):
    monkeypatch.setattr(adaptive_prefetch, "CHECK_INTERVAL_S", 0.05)
    async with running_cluster(1) as cluster:
        client, handled, may_end = cluster.client, [], asyncio.Event()
        await cluster.topics.create("t", partitions)
        async with await client.create_producer("t", batching_enabled=False) as producer:
            for number in range(JOBS):
                producer.send(b"%d" % number)
        await (await client.subscribe("t", "s", consumer_type=ConsumerType.Shared)).close()
        sent_before = (await cluster.topics.stats("t")).outgoing.messages

        @client.on("t", "s")
        async def handle(message):
            handled.append(int(message.data))
            if len(handled) == SLOW_JOB:
                await may_end.wait()

        await client.start_listeners()
        prefetch = client._listeners._bound[0]._prefetch
        await eventually(lambda: len(handled) == SLOW_JOB and prefetch._limit == 0)

        if gets_a_peer:
            peer = await client.subscribe("t", "s", consumer_type=ConsumerType.Shared)
            taken = [int((await peer.receive(WAIT_MS)).data) for _ in range(JOBS - SLOW_JOB)]
            may_end.set()
            assert sorted(handled + taken) == list(range(JOBS))
            return
        may_end.set()
        await eventually(lambda: len(handled), JOBS)
        assert (await cluster.topics.stats("t")).outgoing.messages - sent_before == JOBS
        assert partitions or handled == list(range(JOBS))
