"""Publishes keyed messages, compacts them and reads them back."""

from magnetar import TOMBSTONE
from tests.client.resizing.keyed import TOPIC, WAIT_MS
from tests.support.waiting import eventually


async def publish(cluster, *batches: str, **options):
    """Send each text as one batch, such as "a=1 b= c": a value, a tombstone and no key."""
    async with cluster.client.create_producer(TOPIC) as producer:
        for batch in batches:
            for word in batch.split():
                key, has_key, value = word.partition("=")
                if has_key:
                    producer.send(value.encode() or TOMBSTONE, partition_key=key, **options)
                else:
                    producer.send(word.encode(), **options)
            await producer.flush()


def shown(messages) -> str:
    return " ".join(
        (f"{one.partition_key}=" if one.partition_key else "") + one.data.decode()
        for one in messages
    )


async def compacted(cluster):
    """Wait until no compaction is running, and return its statistics."""

    async def has_ended():
        return (await cluster.topics.stats(TOPIC)).compaction.status == "SUCCESS"

    await eventually(has_ended)
    return (await cluster.topics.stats(TOPIC)).compaction


async def compact(cluster, *, trim: bool = False):
    """Compact the topic. With `trim`, let retention delete the log afterwards."""
    await cluster.topics.compact(TOPIC)
    stats = await compacted(cluster)
    if trim:
        await set_policies(cluster, compaction_threshold_bytes=1 << 40)
        await cluster.maintain()
        assert (await cluster.topics.stats(TOPIC)).entries == 0
    return stats


async def set_policies(cluster, **policies) -> None:
    await cluster.client.admin.policies.set(policies, topic=TOPIC)

    async def are_applied():
        await cluster.topics.stats(TOPIC)
        loaded = [one for node in cluster.nodes for one in node.broker.registry.all()]
        own = [one for one in loaded if one.name.startswith(TOPIC)]
        return all(getattr(one.policies, n) == v for one in own for n, v in policies.items())

    await eventually(are_applied)


def owned(cluster):
    return next(filter(None, (node.broker.registry.get(TOPIC) for node in cluster.nodes)))


async def rest_of(reader):
    found = []
    while await reader.has_message_available():
        found += await reader.read_many(timeout_millis=WAIT_MS)
    return found


async def read_all(cluster, *start, read_compacted: bool = True, **options):
    async with cluster.client.create_reader(
        TOPIC, *start, read_compacted=read_compacted, **options
    ) as reader:
        return await rest_of(reader)
