"""Creates, grows, describes and deletes topics."""

from broker.protocols.kafka.messages import cluster, topics
from tests.differential.kafka.steps.configs import harmless_configs, listed
from tests.differential.kafka.steps.offsets import Markers
from tests.differential.kafka.steps.registry import action

TIMEOUT_MS = 30_000


@action(
    lambda chance: {
        "topic": chance.usually(chance.choice(("t0", "t1")), "a b", "é", "x" * 250, "t.2"),
        "partitions": chance.usually(chance.randint(1, 3), -1, 0, -2),
        "replicas": chance.usually(1, -1, 0, -2),
        "configs": harmless_configs(chance),
        "only_check": chance.rarely(),
        "twice": chance.rarely(0.04),
        "version": chance.version(topics.CreateTopicsRequest),
    },
    3,
)
async def create_topic(
    session,
    topic,
    partitions=2,
    replicas=1,
    configs=None,
    only_check=False,
    twice=False,
    version=None,
):
    new = topics.NewTopic(session.name(topic), partitions, replicas, configs=listed(configs or {}))
    request = topics.CreateTopicsRequest([new] * (1 + twice), TIMEOUT_MS, only_check)
    response = await session.change(request, version)
    seen = session.seen(response, "configs")
    own = {x.name: x.value for one in response.topics for x in one.configs if x.source == 1}
    return seen | {"own_configs": own}


@action(
    lambda chance: {
        "topic": chance.topic(),
        "by_id": (by_id := chance.rarely(0.3)),
        "version": chance.version(topics.DeleteTopicsRequest, 6 * by_id),
    },
    0.5,
)
async def delete_topic(session, topic, by_id=False, version=None):
    name = session.name(topic)
    named = (
        topics.TopicToDelete(None, await session.topic_id(topic))
        if by_id
        else topics.TopicToDelete(name)
    )
    response = await session.change(
        topics.DeleteTopicsRequest([named], [name], TIMEOUT_MS), version
    )
    if not response.topics[0].error:
        session.state(Markers).forget(topic)
    return session.seen(response)


@action(
    lambda chance: {
        "topic": chance.topic(),
        "partitions": chance.usually(chance.randint(2, 4), 0, -1, 1),
        "only_check": chance.rarely(),
        "version": chance.version(topics.CreatePartitionsRequest),
    }
)
async def grow_topic(session, topic, partitions, only_check=False, version=None):
    growth = topics.Growth(session.name(topic), partitions)
    request = topics.CreatePartitionsRequest([growth], TIMEOUT_MS, only_check)
    return session.seen(await session.change(request, version))


@action(
    lambda chance: {
        "names": chance.usually([chance.topic()], None, [], ["t0", "t0"], ["a b"]),
        "by_id": (by_id := chance.rarely()),
        "with_operations": chance.rarely(0.3),
        "version": chance.version(cluster.MetadataRequest, 12 if by_id else 4),
    },
    2,
)
async def describe_topics(session, names, by_id=False, with_operations=False, version=None):
    wanted = names and [
        cluster.WantedTopic(await session.topic_id(one))
        if by_id
        else cluster.WantedTopic(name=session.name(one))
        for one in names
    ]
    request = cluster.MetadataRequest(wanted, False, with_topic_operations=with_operations)
    response = await session.call(request, version)
    if names is None:
        response.topics = [one for one in response.topics if session.is_own(one.name)]
    return session.seen(response)


@action(
    lambda chance: {"topic": chance.topic(), "version": chance.version(cluster.MetadataRequest)},
    0.3,
)
async def use_topic(session, topic, version=None):
    """Ask for a topic until it is created automatically, as a producer does."""
    request = cluster.MetadataRequest([cluster.WantedTopic(name=session.name(topic))], True)
    await session.call(request, version)
    for _ in range(3):  # Kafka responds before it has sent the creation to its controller
        await session.barrier()
    return session.seen(await session.call(request, version))
