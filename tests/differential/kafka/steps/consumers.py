"""The members of groups whose coordinator assigns the partitions."""

from collections import Counter

from broker.protocols.kafka.messages import consumers as messages
from tests.differential.kafka.steps.groups import MEMBERS, TIMEOUT_MS, Member, Members
from tests.differential.kafka.steps.registry import action
from tests.support.waiting import eventually

STATIC_LEAVE, LEAVE = -2, -1


class Assignors(dict[str, str]):
    """The first assignor that a member of each group has named."""


async def _describe(session, group):
    return (await session.ask(messages.ConsumerGroupDescribeRequest([session.name(group)]))).groups[
        0
    ]


def _take(member: Member, response) -> None:
    member.generation = response.epoch
    if response.assignment is not None:
        member.owned = [one for one in response.assignment.topics if one.indexes]


async def converge(session, group):
    """Send heartbeats until the group is stable.

    Return which partitions are assigned, but not to whom, which is the assignor's choice.
    """
    members, seen = session.state(Members)[group], {"owned twice": False}
    stable_rounds = 0

    async def is_stable() -> bool:
        nonlocal stable_rounds
        for label, member in sorted(members.items()):
            request = messages.ConsumerGroupHeartbeatRequest(
                session.name(group), member.id, member.generation, owned=member.owned
            )
            if (response := await session.ask(request)).error:
                seen[f"heartbeat of {label}"] = session.seen(response)
                del members[label]
                continue
            _take(member, response)
            owners = Counter(
                (x.topic_id, i) for one in members.values() for x in one.owned for i in x.indexes
            )
            seen["owned twice"] |= max(owners.values(), default=0) > 1
        is_now = not members or (await _describe(session, group)).state == "Stable"
        stable_rounds = stable_rounds + 1 if is_now else 0
        return stable_rounds > 1

    await eventually(is_stable)
    found = await _describe(session, group)
    shares = [
        [f"{session.seen(x.name)}/{index}" for x in one.assignment.topics for index in x.indexes]
        for one in found.members
    ]
    if len({(*sorted(one.topics),) for one in found.members}) == 1:
        seen["shares"] = sorted(map(len, shares))
    hidden = "epoch", "assignment_epoch", "assignment", "target"
    return seen | {
        "assigned": sorted(x for one in shares for x in one),
        "group": session.seen(found, *hidden),
    }


@action(
    lambda chance: {
        "group": chance.group(),
        "member": chance.choice(MEMBERS),
        "topics": chance.usually(["t0", "t1"], ["t0"], ["t1", "missing"], []),
        "assignor": chance.usually(None, "range", "uniform", "odd"),
        "is_static": chance.rarely(0.3),
        "pattern": "(" if chance.rarely(0.03) else None,
    },
    4,
)
async def subscribe(session, group, member, topics, assignor=None, is_static=False, pattern=None):
    """Join a group, or change a subscription."""
    members = session.state(Members)[group]
    if any(one.join for one in members.values()):
        return "the group has the other protocol"
    if assignor in ("range", "uniform"):  # a tie between the two has an arbitrary winner
        assignor = session.state(Assignors).setdefault(group, assignor)
    known = members.get(member) or Member(
        session.name(f"id of {member}"), member if is_static else None, 0
    )
    session.labels[known.id] = member
    request = messages.ConsumerGroupHeartbeatRequest(
        *(session.name(group), known.id, known.generation, known.instance, None, TIMEOUT_MS),
        *([*map(session.name, topics)], pattern, assignor, known.owned),
    )
    if (response := await session.call(request)).error:
        return session.seen(response)
    _take(known, response)
    members[member] = known
    return await converge(session, group)


@action(lambda chance: {"group": chance.group(), "member": chance.choice(MEMBERS)}, 2)
async def unsubscribe(session, group, member):
    members = session.state(Members)[group]
    if any(one.join for one in members.values()):
        return "the group has the other protocol"
    _, member_id, instance = session.state(Members).caller(group, member)
    request = messages.ConsumerGroupHeartbeatRequest(
        session.name(group), member_id, LEAVE, instance
    )
    if (response := await session.call(request)).error:
        return session.seen(response)
    del members[member]
    return {"left": session.seen(response)} | await converge(session, group)


@action(lambda chance: {"group": chance.group(), "with_operations": chance.rarely(0.3)})
async def describe_consumers(session, group, with_operations=False):
    if any(one.join is None for one in session.state(Members)[group].values()):
        await converge(session, group)
    request = messages.ConsumerGroupDescribeRequest([session.name(group)], with_operations)
    hidden = "epoch", "assignment_epoch", "assignment", "target"
    return session.seen((await session.call(request)).groups[0], *hidden)
