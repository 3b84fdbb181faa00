"""Producer ids and transactions."""

from broker.protocols.kafka.messages import records as record_messages
from broker.protocols.kafka.messages import transactions as messages
from magnetar.entry.kafka import TRANSACTIONAL
from tests.differential.kafka.steps.groups import Members, SentOffsets
from tests.differential.kafka.steps.offsets import Markers
from tests.differential.kafka.steps.records import Producer, Producers, encoded, send, some_records
from tests.differential.kafka.steps.registry import action
from tests.support.waiting import eventually

TRANSACTIONAL_IDS = ("x0", "x1")
TIMEOUT_MS = 600_000


def _producer(chance) -> str:
    return chance.choices(TRANSACTIONAL_IDS, (4, 1))[0]


def _named(session, producer: str, stale: bool) -> tuple[str, int, int]:
    """Return the transactional id, the producer id, and the current or the previous epoch."""
    known = session.state(Producers)[producer]
    return session.name(producer), known.id, max(known.epoch - stale, 0)


async def _state(session, producer: str) -> str:
    request = messages.DescribeTransactionsRequest([session.name(producer)])
    return (await session.ask(request)).transactions[0].state


async def _settle(session, producer: str) -> None:
    """Wait until the partitions know the transaction's outcome."""

    async def has_ended() -> bool:
        return not (await _state(session, producer)).startswith("Prepare")

    await eventually(has_ended)
    await session.state(Markers).refresh(session)


@action(
    lambda chance: {
        "producer": chance.choice((_producer(chance), "idempotent")),
        "timeout_ms": chance.usually(TIMEOUT_MS, 0, -1, 900_001),
        "resumes": (resumes := chance.rarely(0.3)),
        "repeats": resumes and chance.rarely(0.3),
        "version": chance.version(record_messages.InitProducerIdRequest, 3 * resumes),
    },
    1.5,
)
async def init_producer(
    session, producer, timeout_ms=TIMEOUT_MS, resumes=False, repeats=False, version=None
):
    name, *known = _named(session, producer, False)
    producers, is_transactional = session.state(Producers), producer in TRANSACTIONAL_IDS
    resumed = known if resumes and producer in producers else (-1, -1)
    request = record_messages.InitProducerIdRequest(
        name if is_transactional else None, timeout_ms, *resumed
    )
    was_open = is_transactional and await _state(session, producer) == "Ongoing"
    for _ in range(1 + (repeats and not was_open)):
        response = await session.call(request, version)
    if not response.error:
        producers[producer] = Producer(response.producer_id, response.producer_epoch)
        session.labels[response.producer_id] = producer
    await _settle(session, producer)
    return session.seen(response)


@action(
    lambda chance: {
        "producer": _producer(chance),
        "partitions": [[chance.topic(), chance.partition()] for _ in range(chance.randint(1, 2))],
        "stale": chance.rarely(),
        "version": chance.version(messages.AddPartitionsToTxnRequest),
    }
)
async def add_partitions(session, producer, partitions, stale=False, version=None):
    indexes: dict[str, set[int]] = {}
    for topic, index in partitions:
        indexes.setdefault(session.name(topic), set()).add(index)
        session.state(Markers).watched.add((topic, index))
    wanted = [record_messages.TopicPartitions(name, sorted(x)) for name, x in indexes.items()]
    request = messages.AddPartitionsToTxnRequest(*_named(session, producer, stale), wanted)
    return session.seen(await session.call(request, version))


@action(
    lambda chance: {
        "producer": chance.choice((_producer(chance), _producer(chance), "idempotent")),
        "topic": chance.topic(),
        "partition": chance.partition(),
        "records": some_records(chance, usual_only=True),
        "mistake": chance.usually(None, "repeats", "repeats", "skips", "stale", "not added"),
    },
    6,
)
async def produce_as(session, producer, topic, records, partition=0, mistake=None):
    if producer not in session.state(Producers):
        return "no such producer"
    known, key, seen = session.state(Producers)[producer], (topic, partition), {}
    name, producer_id, epoch = _named(session, producer, mistake == "stale")
    is_transactional = producer in TRANSACTIONAL_IDS
    if is_transactional and mistake != "not added":
        seen["added"] = await add_partitions(session, producer, [key])
    sequence = known.sequences.get(key, 0) + 5 * (mistake == "skips" and key in known.sequences)
    header = {"producer_id": producer_id, "producer_epoch": epoch, "base_sequence": sequence}
    batch = encoded(session, records, attributes=TRANSACTIONAL * is_transactional, **header)
    is_repeated = mistake == "repeats" and key in known.last_batches
    batch = known.last_batches[key] if is_repeated else batch
    seen["sent"] = await send(session, topic, partition, batch, name if is_transactional else None)
    if "error" not in seen["sent"] and not is_repeated:
        known.sequences[key], known.last_batches[key] = sequence + len(records), batch
    return seen


@action(
    lambda chance: {
        "producer": _producer(chance),
        "group": chance.group(),
        "topic": chance.topic(),
        "offset": chance.randrange(100),
        "member": chance.choice((None, None, "m0")),
        "mistake": chance.usually(None, "stale", "not added"),
        "version": chance.version(messages.TxnOffsetCommitRequest),
    },
    2,
)
async def send_offsets(
    session, producer, group, topic, offset, member=None, mistake=None, version=None
):
    seen, (name, *known) = {}, _named(session, producer, False)
    (sent := session.state(SentOffsets)).add((group, producer))
    # In Kafka, the partition that was added for one group serves the other too.
    if mistake != "not added" or sum(one == producer for _, one in sent) > 1:
        request = messages.AddOffsetsToTxnRequest(name, *known, session.name(group))
        seen["added"] = session.seen(await session.call(request))
    offsets = messages.TxnCommitTopic(session.name(topic), [messages.TxnCommitPartition(0, offset)])
    request = messages.TxnOffsetCommitRequest(
        name,
        session.name(group),
        *_named(session, producer, mistake == "stale")[1:],
        *session.state(Members).caller(group, member),
        [offsets],
    )
    return seen | {"sent": session.seen(await session.call(request, version))}


@action(
    lambda chance: {
        "producer": _producer(chance),
        "commits": chance.rarely(0.6),
        "stale": chance.rarely(),
        "version": chance.version(messages.EndTxnRequest),
    },
    3,
)
async def end_transaction(session, producer, commits, stale=False, version=None):
    request = messages.EndTxnRequest(*_named(session, producer, stale), commits)
    response = await session.call(request, version)
    session.state(Producers)[producer].last_batches.clear()
    await _settle(session, producer)
    return session.seen(response)


@action(lambda chance: {"producer": _producer(chance), "topic": chance.topic()}, 0.15)
async def let_transaction_time_out(session, producer, topic):
    """Leave a transaction open until it is aborted. Its producer does not know that."""
    seen = {"init": await init_producer(session, producer, 3_000)}
    seen["produce"] = await produce_as(session, producer, topic, [["a", "late", 0, []]])
    await session.server.let_pass(3)

    async def is_aborted() -> bool:
        return await _state(session, producer) != "Ongoing"

    await eventually(is_aborted)
    await _settle(session, producer)
    seen["commit"] = await end_transaction(session, producer, True)
    return seen | {"again": await init_producer(session, producer)}


@action(lambda chance: {"producers": chance.sample((*TRANSACTIONAL_IDS, "missing"), 2)})
async def describe_transactions(session, producers):
    request = messages.DescribeTransactionsRequest([*map(session.name, producers)])
    response = await session.call(request)
    response.transactions = [
        messages.DescribedTransaction(one.error, one.transactional_id) if one.error else one
        for one in response.transactions
    ]
    for one in response.transactions:
        one.topics = [topic for topic in one.topics if topic.name != "__consumer_offsets"]
    return session.seen(response)


@action(
    lambda chance: {
        "states": chance.choice(([], [], ["Ongoing"], ["Empty", "CompleteAbort"], ["Odd"])),
        "producers": chance.usually([], ["x0"]),
        "min_duration_ms": chance.usually(-1, 3_600_000),
    }
)
async def list_transactions(session, states=(), producers=(), min_duration_ms=-1):
    ids = [session.state(Producers)[one].id for one in producers]
    response = await session.call(messages.ListTransactionsRequest(states, ids, min_duration_ms))
    response.transactions = [x for x in response.transactions if session.is_own(x.transactional_id)]
    return session.seen(response)
