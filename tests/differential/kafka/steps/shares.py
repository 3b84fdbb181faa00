"""The members, records, offsets and configs of share groups."""

from collections import defaultdict
from dataclasses import dataclass, field
from zlib import crc32

from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import cluster, groups, topics
from broker.protocols.kafka.messages import shares as messages
from tests.differential.kafka.session import code_name
from tests.differential.kafka.steps.offsets import Markers, offset_at
from tests.differential.kafka.steps.records import produce, some_records
from tests.differential.kafka.steps.registry import action
from tests.sim.kafka.share_member import GAP, ShareMember, partitions_in, values_in
from tests.support.waiting import eventually

GROUP_RESOURCE, SET, DELETE = 32, 0, 1
GROUP, TOPIC, MEMBERS = "gs", "t0", ("s0", "s1")
RESET = "share.auto.offset.reset"
CONFIGS = {
    RESET: "earliest",
    "share.delivery.count.limit": "3",
    "share.isolation.level": "read_committed",
    "share.record.lock.duration.ms": "600000",
    "share.session.timeout.ms": "600000",
}
"""No lock or member expires during a run, and Kafka delivers what Magnetar does."""
VALUES = {
    RESET: ("earliest", "latest", "none", "Latest", "by_duration:PT1H", "by_duration:-P1D", ""),
    "share.delivery.count.limit": ("2", " 10", "+03", "1", "26", "x"),
    "share.heartbeat.interval.ms": ("5000", "0", "600000"),
    "share.isolation.level": ("read_committed", "read_uncommitted", "odd"),
    "share.record.lock.duration.ms": ("15000", "999", "3600001", "1.5"),
    "share.renew.acknowledge.enable": ("true", "False", "1"),
    "share.session.timeout.ms": ("50000", "0"),
    "odd": ("1",),
}
OUTCOMES = ("gap", "accept", "release", "reject", "renew", "odd")
FETCH_WAIT_MS, MAX_EMPTY_FETCHES = 100, 30
EARLIEST, LATEST = -2, -1


@dataclass
class Group:
    members: dict[str, ShareMember] = field(default_factory=dict)
    locked: dict[str, set[tuple[int, int]]] = field(default_factory=lambda: defaultdict(set))
    """The partitions and the server's offsets that each member has acquired."""
    is_configured: bool = False
    has_joined: bool = False
    is_stale: bool = False
    """Whether Kafka's leader still has the state from before a reset or a deletion."""

    def note_reset(self, error: int) -> None:
        self.is_stale |= self.has_joined and not error


async def _configure(session, group, changes, only_check=False):
    listed = [topics.ConfigChange(x, DELETE * (to is None), to) for x, to in changes.items()]
    resource = topics.ConfigChanges(GROUP_RESOURCE, session.name(group), listed)
    request = topics.IncrementalAlterConfigsRequest([resource], only_check)
    return session.seen((await session.change(request)).resources[0])


async def _configure_as_superuser(session, changes) -> None:
    is_limited, session.is_limited = session.is_limited, False
    result = await _configure(session, GROUP, changes)
    session.is_limited = is_limited
    assert "error" not in result, result


async def _group(session) -> Group:
    if not (group := session.state(Group)).is_configured:
        await _configure_as_superuser(session, CONFIGS)
        group.is_configured = True
    return group


async def _assign(session, member: ShareMember) -> bool:
    """Give a member all partitions, once the group has them. Return whether the topic exists.

    Kafka's assignor would give it only some, but Kafka lets it fetch from any.
    """
    request = cluster.MetadataRequest([cluster.WantedTopic(name=session.name(TOPIC))], False)
    if (topic := (await session.ask(request)).topics[0]).error:
        return False
    wanted = {(topic.topic_id, one.index) for one in topic.partitions}

    async def is_assigned() -> bool:
        for one in session.state(Group).members.values():
            response = await session.ask(
                messages.ShareGroupHeartbeatRequest(one.group, one.name, one.epoch)
            )
            assert not response.error, response
            one.epoch = response.epoch
        [found] = (await session.ask(messages.ShareGroupDescribeRequest([member.group]))).groups
        topics = [x for one in found.members for x in one.assignment.topics]
        return wanted == {(one.topic_id, index) for one in topics for index in one.indexes}

    await eventually(is_assigned)
    for one in session.state(Group).members.values():
        if one.topic_id != topic.topic_id:
            one.session_epoch = 0
            session.state(Group).locked.pop(one.name, None)
        one.topic_id, one.indexes = topic.topic_id, sorted(index for _, index in wanted)
    return True


async def _acquire_all(session, member: ShareMember):
    """Return the delivery count and the value of each record, by partition and offset."""
    seen, markers, empty = {}, session.state(Markers), 0
    for _ in range(1_000):
        response = await member.fetch(FETCH_WAIT_MS)
        if response.error:
            return session.seen(response)
        empty += 1
        for one in partitions_in(response):
            if one.error:
                seen[str(one.index)] = {"error": code_name(one.error)}
            values, gaps = values_in(one), {}
            start = await offset_at(session, TOPIC, one.index, EARLIEST)
            for first, last, count in ((x.first, x.last, x.deliveries) for x in one.acquired):
                for at in range(first, last + 1):
                    empty = 0
                    if at not in values or at < start:  # Kafka can acquire a deleted record
                        gaps[at] = GAP
                        continue
                    key = f"{one.index}/{markers.counted(TOPIC, one.index, at)}"
                    seen[key] = [count, values[at] and values[at][:8].hex()]
                    session.state(Group).locked[member.name].add((one.index, at))
            if gaps:
                await member.acknowledge(gaps, one.index)
        if empty == MAX_EMPTY_FETCHES or (empty and not await _may_have_more(session, member)):
            break
    return seen


async def _may_have_more(session, member: ShareMember) -> bool:
    """Return whether the lag exceeds the locked records. An empty fetch may only be early."""
    wanted = [messages.WantedTopic(session.name(TOPIC), member.indexes)]
    request = messages.DescribeOffsetsRequest([messages.WantedGroup(member.group, wanted)])
    locked = [key for one in session.state(Group).locked.values() for key in one]
    for one in (await session.ask(request)).groups[0].topics[0].partitions:
        first, end = [await offset_at(session, TOPIC, one.index, x) for x in (EARLIEST, LATEST)]
        lag = end - first if one.lag < 0 else one.lag
        if lag > sum(index == one.index and at >= first for index, at in locked):
            return True
    return False


@action(
    lambda chance: {
        "member": chance.choice(MEMBERS),
        "reset": chance.choice(("earliest", "earliest", "latest")),
    },
    6,
)
async def share_fetch(session, member, reset="earliest"):
    """Acquire all that is available, after joining if need be. `reset` applies to a new group."""
    is_new, group = not session.state(Group).is_configured, await _group(session)
    if group.is_stale:
        return "the group was reset"
    if member not in group.members:
        if (
            is_new and not session.state(Markers).watched
        ):  # Kafka's `latest` skips open transactions
            await _configure_as_superuser(session, {RESET: reset})
        request = messages.ShareGroupHeartbeatRequest(
            session.name(GROUP), session.name(member), 0, None, [session.name(TOPIC)]
        )
        # The superuser joins, because Kafka gives a group offsets of topics that it cannot read.
        if (response := await session.ask(request)).error:
            return session.seen(response)
        connection = await session.connect()
        await connection.log_in(session.server.user, session.server.password)
        group.members[member] = ShareMember(connection.call, request.member_id, request.group)
        group.members[member].epoch, group.has_joined = response.epoch, True
    has_topic = await _assign(session, group.members[member])
    seen = await _acquire_all(session, group.members[member]) if has_topic else "no topic"
    if is_new:  # Kafka would apply `latest` to new partitions too
        await _configure_as_superuser(session, {RESET: "earliest"})
    return seen


@action(
    lambda chance: {
        "member": chance.choice(MEMBERS),
        "outcomes": chance.choices(OUTCOMES, (1, 12, 12, 4, 3, 0.5), k=chance.randint(1, 5)),
        "records": some_records(chance, True),
    },
    6,
)
async def share_acknowledge(session, member, outcomes, records=()):
    """Give the member's first locked records of partition 0 these outcomes.

    A member without locks fetches first, after `records` were produced.
    """
    group, seen = await _group(session), {}

    def offsets() -> list[int]:
        return sorted(at for index, at in group.locked[session.name(member)] if not index)

    if member in group.members and group.members[member].topic_id != await session.topic_id(TOPIC):
        group.locked.clear()  # Kafka fails with an internal error
    if records and not offsets():
        await produce(session, TOPIC, records)
        seen["fetched"] = await share_fetch(session, member)
    if not (types := dict(zip(offsets(), map(OUTCOMES.index, outcomes), strict=False))):
        return seen
    if not (error := await group.members[member].acknowledge(types)):
        settled = {(0, at) for at, kind in types.items() if OUTCOMES[kind] != "renew"}
        group.locked[session.name(member)] -= settled
    return seen | {"error": code_name(error)}


@action(lambda chance: {"member": chance.choice(MEMBERS)}, 3)
async def share_leave(session, member):
    """Close the session, which releases the member's records, and leave the group."""
    if not (known := (await _group(session)).members.pop(member, None)):
        return "no member"
    closed = await known.close_session() if known.session_epoch else KafkaCode.NONE
    session.state(Group).locked.pop(known.name, None)
    return {"closed": code_name(closed), "left": session.seen(await known.leave())}


@action(
    lambda chance: {
        "group": chance.choice((GROUP, GROUP, "missing")),
        "member": chance.usually("stranger", ""),
        "epoch": chance.choice((-2, -1, 0, 1)),
    }
)
async def share_stray_heartbeat(session, group, member, epoch):
    """Send a heartbeat that has neither a known member nor topics."""
    request = messages.ShareGroupHeartbeatRequest(session.name(group), member, epoch)
    return session.seen(await session.call(request))


@action(lambda chance: {"epoch": chance.choice((-1, 1)), "version": chance.randint(1, 2)}, 0.5)
async def share_stray_session(session, epoch, version=None):
    """Use a session that was not opened."""
    requests = messages.ShareFetchRequest, messages.ShareAcknowledgeRequest
    return [
        code_name((await session.call(one(session.name(GROUP), "stranger", epoch), version)).error)
        for one in requests
    ]


@action(
    lambda chance: {"group": chance.usually(GROUP, "g0"), "with_operations": chance.rarely(0.3)}, 2
)
async def describe_share_group(session, group, with_operations=False):
    request = messages.ShareGroupDescribeRequest([session.name(group)], with_operations)
    [found] = (await session.call(request)).groups
    return session.seen(found, "epoch", "assignment_epoch", "assignment")


@action(
    lambda chance: {"offset": chance.randrange(3), "topic": chance.usually(TOPIC, "missing")}, 2
)
async def alter_share_offsets(session, offset, topic=TOPIC):
    """Move all partitions to an offset, or as near as they allow. Then describe the offsets."""
    await _group(session)
    markers, name, starts = session.state(Markers), session.name(topic), []
    found = await session.ask(cluster.MetadataRequest([cluster.WantedTopic(name=name)], False))
    for index in range(len(found.topics[0].partitions) or 1):
        first, end = [await offset_at(session, topic, index, one) for one in (EARLIEST, LATEST)]
        # Kafka fails with an internal error if a group starts inside an aborted batch.
        wanted_at = 0 if (topic, index) in markers.watched else offset
        at = max(min(wanted_at, end), first, 0)
        starts.append(messages.NewStart(index, at))
    request = messages.AlterOffsetsRequest(session.name(GROUP), [messages.NewStarts(name, starts)])
    response = await session.call(request)
    session.state(Group).note_reset(response.error or response.topics[0].partitions[0].error)
    if response.error:
        return session.seen(response)
    wanted = [messages.WantedTopic(name, [one.index for one in starts])]
    request = messages.DescribeOffsetsRequest([messages.WantedGroup(session.name(GROUP), wanted)])
    [described] = (await session.call(request)).groups
    for one in (x for topic in described.topics for x in topic.partitions):
        one.offset = markers.counted(topic, one.index, one.offset)
    return session.seen(response) | {"then": session.seen(described, "leader_epoch", "lag")}


@action(lambda chance: {"topic": chance.usually(TOPIC, "t1", "missing")})
async def delete_share_offsets(session, topic):
    named = [messages.TopicOfShareOffsets(session.name(topic))]
    response = await session.call(messages.DeleteOffsetsRequest(session.name(GROUP), named))
    session.state(Group).note_reset(response.error)
    return session.seen(response)


@action(lambda _: {})
async def delete_share_group(session):
    response = await session.call(groups.DeleteGroupsRequest([session.name(GROUP)]))
    session.state(Group).note_reset(response.groups[0].error)
    return session.seen(response)


@action(
    lambda chance: {
        "name": (name := chance.choice([*VALUES])),
        "value": (value := chance.choice(VALUES[name])),
        "only_check": chance.rarely() or value == "read_uncommitted",  # only Kafka would store it
    },
    2,
)
async def configure_share_group(session, name, value, only_check=False):
    """Set a config of a group that has no other, and describe it."""
    group = f"g{crc32(f'{name}={value}'.encode())}"
    seen = await _configure(session, group, {name: value}, only_check)
    wanted = topics.WantedConfigs(GROUP_RESOURCE, session.name(group), [name])
    [described] = (await session.call(topics.DescribeConfigsRequest([wanted]))).resources
    own = {one.name: one.value for one in described.configs if one.source == 8}
    return seen | {"then": session.seen(described, "configs") | own}
