"""Producers, subscriptions and readers of one topic, whose state the steps share.

An argument `pick` chooses among the messages that exist when the step runs.
"""

import random
from contextlib import AsyncExitStack

from tests.differential.pulsar.session import CHUNK_BYTES, Session, outcome, read_to_end
from tests.differential.pulsar.steps.registry import EITHER, KINDS, RARELY, action, several
from tests.differential.pulsar.subscriptions import (
    SHARED,
    Message,
    Sent,
    Subscription,
    content_of,
    number_of,
)
from tests.differential.subject import NOTES, Observation

NAMES = ("s0", "s0", "s1")
PICKS = range(60)


def _held(session: Session, name: str, pick: int) -> Message | None:
    held = session.subscriptions[name].held if name in session.subscriptions else {}
    return held[sorted(held)[pick % len(held)]] if held else None


def _path(session: Session, name: str) -> str:
    return f"persistent/{session.topic}/subscription/{name}"


@action(0, partitions=(0, 0, 2))
async def start(session: Session, partitions: int) -> None:
    await session.new_topic(name=session.topic, partitions=partitions)
    session.partitions = partitions


@action(
    6,
    keys=several(("a", "b", "c", "ü", None), 6),
    form=("single", "single", "batch", "batch", "batch by key", "chunks"),
    codec=("NONE", "NONE", "LZ4", "ZLIB", "ZSTD", "SNAPPY"),
    is_encrypted=RARELY,
)
async def send(session: Session, keys: list, form: str, codec: str, is_encrypted: bool) -> None:
    is_encrypted = is_encrypted and form != "chunks"
    builder = session.producer(session.topic, form=form, is_encrypted=is_encrypted)
    producer = await builder.compressionType(codec).compressionMinMsgBodySize(0).create()
    numbers = range(len(session.log), len(session.log) + len(keys))
    messages = []
    for number, key in zip(numbers, keys, strict=True):
        value = random.Random(number).randbytes(CHUNK_BYTES if form == "chunks" else number % 9)
        message = producer.newMessage().value(value.hex()).property("number", str(number))
        if key or session.partitions:  # without a key, the client picks a random partition
            message = message.key(key or "none")
        messages.append(message.eventTime(number) if number % 3 else message)
    for at, receipt in enumerate(await session.send(producer, messages)):
        session.log.append(Sent(receipt, form, is_first_of_step=at == 0))
    await producer.close()
    for subscription in session.subscriptions.values():
        subscription.backlog.update(numbers)


@action(
    4, name=NAMES, kind=KINDS, count=(1, 2), queue=(2, 1000), at=("Earliest", "Earliest", "Latest")
)
async def subscribe(
    session: Session, name: str, kind: str, count: int, queue: int, at: str
) -> None:
    """Replace the consumers of a subscription."""
    backlog = set(range(len(session.log) if at == "Earliest" else 0))
    subscription = session.subscriptions.setdefault(
        name, Subscription(session.java, backlog, session.started_s)
    )
    await subscription.close()
    if kind == "Key_Shared" and subscription.has_failures:  # they would hold their keys
        kind = "Shared"
    if (kind in SHARED) != (subscription.kind in SHARED):
        subscription.ids.clear()
    subscription.kind = kind
    builder = (
        session.consumer(session.topic, kind, name=name)
        .subscriptionInitialPosition(at)
        .receiverQueueSize(queue)
        .startMessageIdInclusive()
        .startPaused(True)
    )
    for number in range(1 if kind == "Exclusive" else count):
        subscription.consumers.append(await builder.consumerName(f"c{number}").subscribe())
    for consumer in subscription.consumers:
        await consumer.resume()


@action(0.5, name=NAMES, kind=KINDS)
async def join_as_other_type(session: Session, name: str, kind: str) -> Observation:
    subscription = session.subscriptions.get(name)
    if not subscription or not subscription.consumers or subscription.kind == kind != "Exclusive":
        return None
    return {"error": await outcome(session.consumer(session.topic, kind, name=name).subscribe())}


@action(name=NAMES)
async def leave(session: Session, name: str) -> Observation:
    subscription = session.subscriptions.get(name)
    if not subscription or not subscription.consumers:
        return None
    consumer = subscription.consumers.pop(0)
    await consumer.close()
    for number, message in list(subscription.held.items()):
        if message["consumer"] == consumer:
            del subscription.held[number]
    if not subscription.consumers:
        return None
    # The broker is free to choose which messages that consumer had.
    seen = await subscription.receive()
    return {key: seen.get(key) for key in ("changed_ids", "repeated")}


@action(5, name=NAMES, picks=several(PICKS, 5))
async def acknowledge(session: Session, name: str, picks: list[int]) -> None:
    for pick in picks:
        if message := _held(session, name, pick):
            await message["consumer"].acknowledge(message["object"])
            session.subscriptions[name].remove([number_of(message)])


@action(3, name=NAMES, pick=PICKS)
async def acknowledge_cumulatively(session: Session, name: str, pick: int) -> None:
    last = _held(session, name, pick)
    if last and (subscription := session.subscriptions[name]).kind not in SHARED:
        await last["consumer"].acknowledgeCumulative(last["object"])
        subscription.remove(
            number
            for number, message in subscription.held.items()
            if message["topic"] == last["topic"] and message["id"] <= last["id"]
        )


@action(2, name=NAMES, pick=PICKS)
async def nack(session: Session, name: str, pick: int) -> None:
    message = _held(session, name, pick)
    if not message or (subscription := session.subscriptions[name]).kind != "Shared":
        return
    if session.log[number_of(message)].form == "single":  # `fail_messages` has batches
        await message["consumer"].negativeAcknowledge(message["object"])
        del subscription.held[number_of(message)]
        subscription.has_failures = True


@action(2, name=NAMES)
async def redeliver(session: Session, name: str) -> None:
    subscription = session.subscriptions.get(name)
    if subscription and len(subscription.consumers) == 1 and subscription.kind != "Key_Shared":
        subscription.has_failures |= subscription.kind == "Shared"
        # A consumer of all partitions forgets its chunk ids after it has sent the request. If the
        # broker responds before that, the client acknowledges only the last chunk of a message.
        for part in await session.java.partsOf(subscription.consumers[0]):
            await part.redeliverUnacknowledgedMessages()
        await subscription.consumers[0].getLastMessageIds()  # the request has no response
        subscription.held.clear()


@action()
async def unload(session: Session) -> None:
    if not session.log:
        return
    async with AsyncExitStack() as stack:
        for subscription in session.subscriptions.values():
            await stack.enter_async_context(subscription.reconnecting())
        await session.require("PUT", f"persistent/{session.topic}/unload")


@action(1.5, name=NAMES, to=("earliest", "latest", "time", "id", "id"), pick=PICKS)
async def seek(session: Session, name: str, to: str, pick: int) -> None:
    subscription = session.subscriptions.get(name)
    if not subscription or len(subscription.consumers) != 1 or not session.log:
        return
    first = len(session.log) if to == "latest" else 0
    target = session.position(to) if to in ("earliest", "latest") else 1
    if to == "id" and not session.partitions:
        first = pick % len(session.log)
        while session.log[first].form != "single" and not session.log[first].is_first_of_step:
            first -= 1
        if session.log[first].form == "batch by key":  # its entries have another order
            return
        target = session.log[first].receipt
    for number, message in subscription.held.items():
        if "batch" in session.log[number].form:  # Pulsar would skip a batch's acknowledged part
            await message["consumer"].acknowledge(message["object"])
    async with subscription.reconnecting():
        # A seek of all partitions adds a receive loop in the client, which can reorder messages.
        for part in await session.java.partsOf(subscription.consumers[0]):
            await part.seek(target)
    subscription.backlog = set(range(first, len(session.log)))
    subscription.acknowledged.clear()


@action(0.5, name=NAMES)
async def clear_backlog(session: Session, name: str) -> Observation:
    if subscription := session.subscriptions.get(name):
        await subscription.close()
        subscription.remove(subscription.backlog)
    return await session.observe("POST", f"{_path(session, name)}/skip_all")


@action(0.5, name=NAMES)
async def unsubscribe(session: Session, name: str) -> Observation:
    subscription = session.subscriptions.get(name)
    if subscription and len(subscription.consumers) == 1:
        await session.subscriptions.pop(name).consumers[0].unsubscribe()
        return None
    seen = await session.observe("DELETE", _path(session, name))
    if "error" not in seen:
        session.subscriptions.pop(name, None)
    return seen


@action(1.5, pick=(None, *range(8)), is_inclusive=EITHER)
async def read(session: Session, pick: int | None, is_inclusive: bool) -> Observation:
    builder = session.reader(session.topic + ("-partition-0" if session.partitions else ""))
    if pick is not None and session.log and not session.partitions:
        builder = builder.startMessageId(session.log[-pick % len(session.log)].receipt)
        builder = builder.startMessageIdInclusive() if is_inclusive else builder
    return {"messages": [content_of(message) for message in await read_to_end(builder)]}


@action(name=NAMES, pick=PICKS)
async def get_by_id(session: Session, name: str, pick: int) -> Observation:
    if not (message := _held(session, name, pick)):
        return None
    ledger, entry, _ = message["id"]
    topic = message["topic"].removeprefix("persistent://")
    status, _ = await session.request("GET", f"persistent/{topic}/ledger/{ledger}/entry/{entry}")
    return {"status": status, NOTES: [session.log[number_of(message)].form]}


@action(2, name=NAMES)
async def statistics(session: Session, name: str) -> Observation:
    if not (subscription := session.subscriptions.get(name)):
        return None
    forms = {session.log[number].form for number in subscription.backlog}
    has_batches = any("batch" in form for form in forms)

    async def fields() -> Observation:
        topic = await session.statistics(session.topic, partitions=session.partitions)
        return topic["subscriptions"][name]

    async def look() -> Observation:
        found = await fields()
        return {
            "backlog": found["msgBacklog"] > 0 if has_batches else found["msgBacklog"],
            "delayed": found["msgDelayed"],
            "consumers": sorted({str(each.get("consumerName")) for each in found["consumers"]}),
            "type": found.get("type") if subscription.consumers else None,
        }

    seen = await session.settled(look, "subscription")
    if has_batches:
        seen["batches"] = {"backlog": (await fields())["msgBacklog"]}
    return seen
