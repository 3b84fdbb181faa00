"""Features that need a topic of their own."""

from tests.differential.pulsar.java import JavaError
from tests.differential.pulsar.session import Session, outcome, read_to_end, take, values
from tests.differential.pulsar.steps.registry import EITHER, KINDS, RARELY, action, several
from tests.differential.pulsar.subscriptions import SHARED, until
from tests.differential.subject import Observation

FORMS = ("single", "batch")
LAST_HASH = 65_535


@action(modes=several(("Shared", "Exclusive", "ExclusiveWithFencing", "close"), 5), is_named=RARELY)
async def compete_for_topic(session: Session, modes: list[str], is_named: bool) -> Observation:
    topic = await session.new_topic()
    builder = session.producer(topic)
    builder = builder.producerName("same") if is_named else builder
    producers = []
    outcomes = []
    for number, mode in enumerate(modes):
        try:
            if mode != "close":
                producers.append(await builder.accessMode(mode).create())
                await producers[-1].send(f"m{number}")
            elif producers:
                await producers.pop().close()
            outcomes.append("ok")
        except JavaError as error:
            outcomes.append(error.args[0])
        if mode == "ExclusiveWithFencing":  # the others reconnect at some time
            break
    return {"outcomes": outcomes, "stored": values(await read_to_end(session.reader(topic)))}


@action(0.5, mode=("Shared", "Exclusive"))
async def wait_for_topic(session: Session, mode: str) -> Observation:
    async def is_waiting() -> bool:
        return (await session.statistics(topic))["waitingPublishers"] == 1

    topic = await session.new_topic()
    first = await session.producer(topic).accessMode(mode).create()
    second = await session.producer(topic).accessMode("WaitForExclusive").createAsync()
    await until(is_waiting)
    await first.send("first")
    was_early = await second.isDone()
    await first.close()
    await second.get().send("second")
    return {"was_early": was_early, "stored": values(await read_to_end(session.reader(topic)))}


@action(is_on=(True, True, False), moves=several(("next", "next", "same", "reopen", "unload"), 8))
async def deduplicate(session: Session, is_on: bool, moves: list[str]) -> Observation:
    namespace = f"{session.namespace}{next(session.numbers)}"
    await session.require("PUT", f"namespaces/{namespace}")
    await session.require("POST", f"namespaces/{namespace}/deduplication", is_on)
    topic = await session.new_topic(name=f"{namespace}/topic")
    await session.consumer(topic, "Exclusive").subscribe().close()
    builder = session.producer(topic).producerName("named")
    producer = await builder.create()
    sequence_id = 0
    last_ids = []
    for number, move in enumerate(moves):
        if move in ("next", "same"):
            sequence_id += move == "next"
            await producer.newMessage().sequenceId(sequence_id).value(f"m{number}").send()
            continue
        await producer.close()
        if move == "unload":
            await session.require("PUT", f"persistent/{topic}/unload")
        producer = await builder.create()
        last_ids.append(await producer.getLastSequenceId())
    return {"last_ids": last_ids, "stored": values(await read_to_end(session.reader(topic)))}


@action(2, kind=SHARED, delays_ms=several((0, 50, 86_400_000), 5), clears=EITHER)
async def delay(session: Session, kind: str, delays_ms: list[int], clears: bool) -> Observation:
    async def look() -> Observation:
        found = (await session.statistics(topic))["subscriptions"]["s"]
        return {key: found.get(key) for key in ("msgBacklog", "msgDelayed", "msgBacklogNoDelayed")}

    topic = await session.new_topic()
    consumer = await session.consumer(topic, kind).subscribe()
    producer = await session.producer(topic).create()
    for number, delay_ms in enumerate(delays_ms):
        message = producer.newMessage().value(f"m{number}")
        await (message.deliverAfter(delay_ms, "MILLISECONDS") if delay_ms else message).send()
    due = await take(consumer, sum(delay_ms < 1_000 for delay_ms in delays_ms))
    for message in due:
        await consumer.acknowledge(message["object"])
    seen = {"due": sorted(values(due)), "early": await session.rest_of(topic, consumer)}
    seen |= await session.settled(look, "waiting")
    if clears:
        await session.require("POST", f"persistent/{topic}/subscription/s/skip_all")
        seen |= await session.settled(look, "cleared")
    return seen


@action(2, kind=KINDS, form=FORMS, picks=several(range(4), 3), end=("commit", "abort"))
async def transact(session: Session, kind: str, form: str, picks: list, end: str) -> Observation:
    """Move messages to another topic in a transaction."""
    source = await session.new_topic()
    target = await session.new_topic()
    consumer = await session.consumer(source, kind).subscribe()
    await session.fill(source, 4, form=form)
    messages = await take(consumer, 4)
    watcher = await session.consumer(target, kind).subscribe()
    # A flush can overtake the messages of a transaction.
    producer = (
        await session.producer(target, form=form).batchingMaxMessages(len(set(picks))).create()
    )
    begin = session.client.newTransaction().withTransactionTimeout(10, "MINUTES").build().get()
    transaction = await begin
    chosen = [messages[pick] for pick in sorted(set(picks))]
    copies = [producer.newMessage(transaction).value(value) for value in values(chosen)]
    await session.send(producer, copies)
    for message in chosen:
        await consumer.acknowledgeAsync(message["object"].getMessageId(), transaction).get()
    rival = await begin
    conflict = consumer.acknowledgeAsync(chosen[0]["object"].getMessageId(), rival).get()
    seen = {"conflict": await outcome(conflict), "early": values(await session.java.drain(watcher))}
    await rival.abort().get()
    await consumer.close()
    await getattr(transaction, end)().get()
    seen["target"] = await session.rest_of(target, watcher)
    consumer = await session.consumer(source, "Exclusive").subscribe()
    return seen | {"source": await session.rest_of(source, consumer)}


@action(2, kind=SHARED, form=FORMS, is_encrypted=RARELY, bad=range(3), most=(1, 2), later=RARELY)
async def fail_messages(
    session: Session, kind: str, form: str, is_encrypted: bool, bad: int, most: int, later: bool
) -> Observation:
    """Let one of three messages fail until it is a dead letter, `later` through a retry topic."""
    topic = await session.new_topic()
    dead_topic = await session.new_topic()
    dead = await session.consumer(dead_topic, "Exclusive").subscribe()
    policy = session.java.type("DeadLetterPolicy").builder().deadLetterTopic(dead_topic)
    builder = session.consumer(topic, kind).enableRetry(later)
    consumer = await builder.deadLetterPolicy(policy.maxRedeliverCount(most).build()).subscribe()
    receipts = await session.fill(topic, 3, form=form, is_encrypted=is_encrypted)
    messages = await take(consumer, 3)
    attempts = [messages.pop(bad)]
    for message in messages:
        await consumer.acknowledge(message["object"])
    for attempt in range(most + 1):
        if later:
            await consumer.reconsumeLater(attempts[-1]["object"], 10, "MILLISECONDS")
        else:
            await consumer.negativeAcknowledge(attempts[-1]["object"])
        if attempt < most:
            attempts.append(await consumer.receive())
    letter = await dead.receive()
    return {
        "attempts": [[message["value"], message["redeliveries"]] for message in attempts],
        "ids": len({tuple(message["id"]) for message in attempts}),
        "has_entry_of_receipt": attempts[0]["id"][1] == await receipts[bad].getEntryId(),
        "letter": [letter["value"], letter["key"], sorted(letter["properties"])],
    }


@action(size=(6, 70), picks=several(range(70), 3), through=range(4))
async def acknowledge_in_batch(
    session: Session, size: int, picks: list, through: int
) -> Observation:
    topic = await session.new_topic()
    builder = session.consumer(topic, "Exclusive")
    consumer = await builder.subscribe()
    await session.fill(topic, size, form="batch")
    messages = await take(consumer, size)
    for pick in picks:
        await consumer.acknowledge(messages[pick % size]["object"])
    await consumer.acknowledgeCumulative(messages[through]["object"])
    await consumer.close()
    return {"rest": await session.rest_of(topic, await builder.subscribe())}


@action(2, kind=KINDS, before=(0, 1), partitions=(0, 0, 2))
async def follow_pattern(session: Session, kind: str, before: int, partitions: int) -> Observation:
    """Create a topic that matches. The client does not poll, so the broker must announce it."""

    async def has_subscribed() -> bool:
        parts = await session.java.partsOf(consumer)
        return sum([await part.isConnected() for part in parts]) >= before + max(partitions, 1)

    prefix = f"{session.namespace}/pattern{next(session.numbers)}"
    topics = [await session.new_topic(name=f"{prefix}-old") for _ in range(before)]
    consumer = await (
        session.consumer(None, kind)
        .topicsPattern(f"persistent://{prefix}-.*")
        .patternAutoDiscoveryPeriod(1, "HOURS")
        .subscribe()
    )
    await session.fill(await session.new_topic(name=f"{prefix}other"), 1)
    topics.append(await session.new_topic(name=f"{prefix}-new", partitions=partitions))
    for topic in topics:
        await session.fill(topic, 3)
    await until(has_subscribed, what="the subscription to the new topic")
    messages = await take(consumer, 3 * len(topics))
    await consumer.close()
    found = [[message["topic"].partition(prefix)[2], message["value"]] for message in messages]
    listed = await session.require("GET", f"persistent/{session.namespace}")
    names = [name.partition(prefix)[2] for name in listed if prefix in name]
    return {"messages": sorted(found), "topics": sorted(names)}


@action(form=FORMS, changes=several(("a", "b", "c", "-a", "-b"), 8), later=range(3))
async def compact(session: Session, form: str, changes: list[str], later: int) -> Observation:
    """A change with a minus sign deletes its key."""
    topic = await session.new_topic()
    producer = await session.producer(topic, form=form).create()
    messages = [
        producer.newMessage().key(change[-1]).value(None if "-" in change else f"v{number}")
        for number, change in enumerate([*changes, "z"])
    ]
    await session.send(producer, messages)
    # Pulsar cannot compact a new topic before it has begun to deliver.
    await take(await session.consumer(topic, "Shared", name="first").subscribe(), len(messages))
    await session.compact(topic)
    await session.fill(topic, later)
    consumer = await session.consumer(topic, "Exclusive").readCompacted(True).subscribe()
    seen = {"compacted": await session.rest_of(topic, consumer)}
    view = await session.client.newTableView(session.schema).topic(f"persistent://{topic}").create()
    seen["view"] = {key: await view.get(key) for key in await view.keySet()}
    return seen | {"all": values(await read_to_end(session.reader(topic)))}


@action(cut=range(5_000, 60_000), form=("single", "batch by key"))
async def share_by_ranges(session: Session, cut: int, form: str) -> Observation:
    def subscribe(first: int, last: int):
        policy = session.java.type("KeySharedPolicy").stickyHashRange()
        policy = policy.ranges([session.java.type("Range").of(first, last)])
        return session.consumer(topic, "Key_Shared").keySharedPolicy(policy).subscribe()

    async def has_all() -> bool:
        for consumer, share in shares.items():
            share.extend(values(await session.java.drain(consumer)))
        return sum(map(len, shares.values())) >= 12

    topic = await session.new_topic()
    shares = {await subscribe(0, cut): []}
    seen = {"overlap": await outcome(subscribe(cut, LAST_HASH))}
    seen["automatic"] = await outcome(session.consumer(topic, "Key_Shared").subscribe())
    await session.fill(topic, 12, form=form)
    shares[await subscribe(cut + 1, LAST_HASH)] = []
    await until(has_all)
    seen["shares"] = [sorted(share) for share in shares.values()]
    builder = session.reader(topic).keyHashRange([session.java.type("Range").of(0, cut)])
    reader = await builder.create()
    return seen | {"read": values([await reader.readNext() for _ in seen["shares"][0]])}


@action(0.5, number=(8, 20))
async def deliver_out_of_order(session: Session, number: int) -> Observation:
    async def has_all() -> bool:
        for consumer in (first, second):
            found.extend(values(await session.java.drain(consumer)))
        return len(found) >= number

    topic = await session.new_topic()
    policy = session.java.type("KeySharedPolicy").autoSplitHashRange()
    builder = session.consumer(topic, "Key_Shared")
    builder = builder.keySharedPolicy(policy.setAllowOutOfOrderDelivery(True))
    first = await builder.subscribe()
    await session.fill(topic, number)
    await take(first, number)
    second = await builder.subscribe()
    await session.fill(topic, number)
    found = []
    await until(has_all)
    return {"messages": sorted(found)}


@action(0.5, kind=KINDS, form=FORMS)
async def terminate(session: Session, kind: str, form: str) -> Observation:
    topic = await session.new_topic()
    consumer = await session.consumer(topic, kind).subscribe()
    await session.fill(topic, 3, form=form)
    await session.require("POST", f"persistent/{topic}/terminate")
    messages = await take(consumer, 3)
    for message in messages:
        await consumer.acknowledge(message["object"])
    await until(consumer.hasReachedEndOfTopic, what="the end of the topic")
    return {"messages": values(messages), "send": await outcome(session.fill(topic, 1))}


@action(skipped=range(1, 7), position=range(1, 7), end=("earliest", "latest"))
async def inspect_backlog(session: Session, skipped: int, position: int, end: str) -> Observation:
    async def payload(call: str) -> str | int:
        async with session.http.get(session.url_of(f"persistent/{topic}/{call}")) as response:
            return await response.text() if response.ok else response.status

    topic = await session.new_topic()
    path = f"persistent/{topic}/subscription/s"
    await session.require("PUT", path)
    await session.fill(topic, 5)
    await session.require("POST", f"{path}/skip/{skipped}")
    analysis = await session.require("POST", f"{path}/analyzeBacklog")
    query = f"initialPosition={end}&messagePosition={position}"
    return {
        "analysis": {key: analysis[key] for key in ("entries", "messages", "aborted")},
        "peeked": await payload(f"subscription/s/position/{position}"),
        "examined": await payload(f"examinemessage?{query}"),
        "rest": await session.rest_of(topic, await session.consumer(topic, "Shared").subscribe()),
    }
