"""Pulsar's statistics of a backlog, `examinemessage` and `analyzeBacklog`."""

from magnetar import Client
from tests.broker.protocols.http.rest.world import rest

TOPIC = "persistent/public/default/t"
ANALYZE = f"{TOPIC}/subscription/s/analyzeBacklog"


async def test_the_statistics_follow_deliveries_acknowledgements_and_clearing() -> None:
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:

        async def figures(names: str) -> list[int]:
            _, stats = await call("GET", f"{TOPIC}/stats?getEarliestTimeInBacklog=true")
            return [stats["subscriptions"]["s"][name] for name in names.split()]

        counts = "msgBacklog msgBacklogNoDelayed msgDelayed"
        times = "earliestMsgPublishTimeInBacklog lastConsumedTimestamp lastAckedTimestamp"
        producer = await client.create_producer("t")
        await client.admin.subscriptions.create("t", "s")
        assert await figures(times) == [-1, 0, 0]
        for options in ({}, {}, {"deliver_after": 3_600}):
            await producer.send(bytes(1_000), **options)
        consumer = await client.subscribe("t", "s")
        await consumer.acknowledge(await consumer.receive(30_000))

        stored_ms, *later_ms = await figures(times)
        assert 0 < stored_ms <= min(later_ms)
        assert await figures(counts) == [2, 1, 1]
        assert 1_000 < (await figures("backlogSize"))[0] < 2_000
        await client.admin.policies.set({"clear_backlog_drops_delayed": False}, topic="t")
        await call("POST", f"{TOPIC}/subscription/s/skip_all")
        assert await figures(f"{counts} backlogSize") == [1, 0, 1, 0]
        await client.admin.policies.set({"clear_backlog_drops_delayed": None}, topic="t")
        await call("POST", "namespaces/public/default/clearBacklog")
        assert await figures(counts) == [0, 0, 0]


async def test_entries_are_examined_and_analyzed_across_ledgers(monkeypatch) -> None:
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:

        async def examine(end: str, number: int):
            query = f"initialPosition={end}&messagePosition={number}"
            return await call("GET", f"{TOPIC}/examinemessage?{query}")

        async def analyze(body=None):
            _, found = await call("POST", ANALYZE, body)
            return found["messages"], found["filterRejectedMessages"], found["aborted"]

        await (await client.subscribe("t", "s", tags="b")).close()
        assert (await examine("latest", 1))[0] == 412
        assert (await client.admin.subscriptions.analyze_backlog("t", "s")).first_id is None
        ids = []
        for texts in ("ab", "cd"):
            async with await client.create_producer("t") as producer:
                ids += [await producer.send(text.encode(), tag=text) for text in texts]
                await producer.send(b"later", deliver_after=3_600)
            await client.admin.topics.unload("t")

        assert [(await examine("earliest", at))[1] for at in (0, 2, 3, 9)] == [*"abcd"]
        assert [(await examine("latest", at))[1] for at in (1, 3)] == [*"db"]
        assert (await examine("latest", 5))[0] == 404
        assert await analyze() == (6, 3, False)
        monkeypatch.setattr(
            "broker.service.administration.subscriptions.backlog_analysis.MAX_ENTRIES", 2
        )
        assert await analyze() == (2, 1, True)
        following = {"ledgerId": ids[1].ledger_id, "entryId": ids[1].entry_id + 1}
        assert await analyze(following) == (4, 2, False)
        found = await client.admin.subscriptions.analyze_backlog("t", "s", start=ids[3])
        assert (found.messages, found.scheduled_messages) == (1, 2)

        await client.admin.topics.create("t2", 2)
        assert (await call("GET", f"{TOPIC}2/examinemessage"))[0] == 405
        assert (await call("POST", f"{TOPIC}2/subscription/s/analyzeBacklog"))[0] == 405
