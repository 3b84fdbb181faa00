"""Requests that configure share groups and consume in them."""

from broker.protocols.kafka.messages import groups, shares, topics
from broker.protocols.kafka.share_configs import GROUP
from tests.sim.kafka.share_member import ShareMember, acquired_in, partitions_in

WAIT_MS = 20_000
EARLIEST = {"share.auto.offset.reset": "earliest"}


async def take(member: ShareMember, count: int, **fields) -> dict[int, tuple[bytes, int]]:
    """Fetch until `count` records are acquired. Return their values and delivery counts."""
    found = {}
    while len(found) < count:
        response = await member.fetch(WAIT_MS, **fields)
        assert [one.error for one in partitions_in(response)] == [0], response
        assert partitions_in(response)[0].acquired
        found |= acquired_in(partitions_in(response)[0])
    return found


async def has_nothing(member: ShareMember) -> bool:
    response = await member.fetch()
    return not (response.error or any(x.error or x.acquired for x in partitions_in(response)))


async def configure(raw, configs: dict, group: str = "g") -> int:
    changes = [topics.ConfigChange(name, 0, value) for name, value in configs.items()]
    request = topics.IncrementalAlterConfigsRequest([topics.ConfigChanges(GROUP, group, changes)])
    return (await raw.call(request)).resources[0].error


async def starts(raw, topic: str = "t") -> list[tuple[int, int]]:
    """Return the start offset and the lag of each partition."""
    [group] = (await raw.call(shares.DescribeOffsetsRequest([shares.WantedGroup("g")]))).groups
    assert not group.error
    return [(x.offset, x.lag) for one in group.topics if one.name == topic for x in one.partitions]


def moving(offset: int, topic: str = "t", index: int = 0) -> shares.AlterOffsetsRequest:
    starts = [shares.NewStarts(topic, [shares.NewStart(index, offset)])]
    return shares.AlterOffsetsRequest("g", starts)


async def delete_group(raw) -> int:
    return (await raw.call(groups.DeleteGroupsRequest(["g"]))).groups[0].error
