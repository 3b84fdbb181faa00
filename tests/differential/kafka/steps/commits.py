"""The committed offsets of groups."""

from broker.protocols.kafka.messages import commits as messages
from tests.differential.kafka.steps.groups import MEMBERS, Members, SentOffsets
from tests.differential.kafka.steps.registry import action


@action(
    lambda chance: {
        "group": chance.group(),
        "member": chance.choice((None, *MEMBERS[:2])),
        "change": chance.usually(0, 1, 100),
        "topic": chance.topic(),
        "partition": chance.partition(),
        "offset": chance.usually(chance.randrange(100), -1, -5, 1 << 62),
        "leader_epoch": chance.usually(-1, 0, 3),
        "metadata": chance.usually(None, "", "é", 4_096, 4_097),
        "version": chance.version(messages.OffsetCommitRequest),
    },
    4,
)
async def commit(
    session,
    group,
    topic,
    offset,
    member=None,
    change=0,
    partition=0,
    leader_epoch=-1,
    metadata=None,
    version=None,
):
    """Commit as a member, or as a tool. A number as the metadata is its length."""
    await session.server.let_pass(0.002)  # Magnetar orders it after a pending offset by its time
    metadata = "m" * metadata if type(metadata) is int else metadata
    offsets = [messages.CommitPartition(partition, offset, leader_epoch, metadata)]
    generation, *ids = session.state(Members).caller(group, member)
    if any(one.join is None for one in session.state(Members)[group].values()):
        version = None  # the protocol `consumer` came with the newest version
    request = messages.OffsetCommitRequest(
        session.name(group),
        generation + change,
        *ids,
        -1,
        [messages.CommitTopic(session.name(topic), offsets)],
    )
    return session.seen(await session.call(request, version))


@action(
    lambda chance: {
        "group": chance.group(),
        "topic": (topic := chance.choice((None, chance.topic()))),
        "require_stable": chance.rarely(0.5),
        "version": chance.version(messages.OffsetFetchRequest, 1 if topic else 2),
    },
    4,
)
async def fetch_offsets(session, group, topic=None, require_stable=False, version=None):
    name, wanted = (
        session.name(group),
        topic and [messages.WantedOffsets(session.name(topic), [0, 1, 7])],
    )
    request = messages.OffsetFetchRequest(
        name, wanted, [messages.WantedGroup(name, topics=wanted)], require_stable
    )
    response = await session.call(request, version)
    for part in (response, *response.groups) if topic is None else ():
        for listed in part.topics:  # only Kafka lists the partitions with a negative offset
            listed.partitions = [x for x in listed.partitions if x.offset >= 0 or x.error]
        part.topics = [one for one in part.topics if one.partitions]
    for one in (
        x for part in (response, *response.groups) for t in part.topics for x in t.partitions
    ):
        if one.offset < 0:  # only Kafka stores the rest of such a commit
            one.metadata, one.leader_epoch = "", -1
        if len(one.metadata or "") > 100:
            one.metadata = f"{len(one.metadata)} characters"
    return session.seen(response)


@action(
    lambda chance: {
        "group": chance.group(),
        "topic": chance.topic(),
        "partition": chance.partition(),
    }
)
async def delete_offsets(session, group, topic, partition=0):
    if await session.state(SentOffsets).may_be_pending(session, group):
        return "only Kafka deletes pending offsets"
    wanted = messages.WantedOffsets(session.name(topic), [partition])
    return session.seen(
        await session.call(messages.OffsetDeleteRequest(session.name(group), [wanted]))
    )
