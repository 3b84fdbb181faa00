"""The members of classic groups, and the administration of groups."""

import asyncio
import struct
from collections import defaultdict
from dataclasses import dataclass, field

from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import groups as messages
from broker.protocols.kafka.messages.transactions import DescribeTransactionsRequest
from tests.differential.kafka.steps.registry import action
from tests.support.waiting import eventually

MEMBERS = ("m0", "m1", "m2")
TIMEOUT_MS = 600_000
"""No member expires during a run."""


@dataclass
class Member:
    """What a member knows. `generation` is its epoch in a group of the protocol `consumer`."""

    id: str = ""
    instance: str | None = None
    generation: int = -1
    join: messages.JoinGroupRequest | None = None
    is_leader: bool = False
    owned: list = field(default_factory=list)


class Members(defaultdict[str, dict[str, Member]]):
    """The members of each group, by label."""

    def __init__(self) -> None:
        super().__init__(dict)

    def caller(self, group: str, label: str | None) -> tuple[int, str, str | None]:
        """Return the generation and the ids that a member sends. None is no member."""
        if label is None:
            return -1, "", None
        member = self[group].get(label) or Member("stranger", None, 1)
        return member.generation, member.id, member.instance


class SentOffsets(set[tuple[str, str]]):
    """The groups whose offsets were sent in a transaction, each with the producer."""

    async def may_be_pending(self, session, group: str) -> bool:
        names = [session.name(producer) for one, producer in self if one == group]
        found = (await session.ask(DescribeTransactionsRequest(names))).transactions
        return any(one.state == "Ongoing" for one in found)


def _metadata(session, topics) -> bytes:
    names = [session.name(one).encode() for one in topics]
    sized = b"".join(struct.pack(">h", len(one)) + one for one in names)
    return struct.pack(">hi", 0, len(names)) + sized + b"\xff" * 4  # version 0, without user data


async def _described(session, group) -> tuple[str, set[str]]:
    (found,) = (await session.ask(messages.DescribeGroupsRequest([session.name(group)]), 5)).groups
    return found.state, {one.member_id for one in found.members}


async def _joined(send, member: Member, version=None) -> messages.JoinGroupResponse:
    for _ in range(2):
        member.join.member_id = member.id
        response = await send(member.join, version)
        if response.error in (KafkaCode.NONE, KafkaCode.MEMBER_ID_REQUIRED):
            member.id = response.member_id
        if response.error != KafkaCode.MEMBER_ID_REQUIRED:
            break
    return response


async def _heartbeat(session, group, label, change=0, version=None):
    generation, *ids = session.state(Members).caller(group, label)
    request = messages.HeartbeatRequest(session.name(group), generation + change, *ids)
    return session.seen(await session.call(request, version))


async def _rebalance(session, group, joining: dict[str, asyncio.Task], syncs: bool):
    """Let the other members join again if the group asks for it, and let the leader assign."""
    members, seen = session.state(Members)[group], {}
    if (await _described(session, group))[0] == "PreparingRebalance":
        for label in sorted(members.keys() - joining.keys()):
            seen[f"heartbeat of {label}"] = await _heartbeat(session, group, label)
        for label in members.keys() - joining.keys():
            joining[label] = asyncio.create_task(_joined(session.ask, members[label]))
    responses = dict(zip(joining, await asyncio.gather(*joining.values()), strict=True))
    for label, response in responses.items():
        if response.error:
            del members[label]
        else:
            members[label].generation = response.generation
            members[label].is_leader = response.leader == response.member_id
            session.labels[response.member_id] = label
    for label, response in responses.items():
        seen[f"join of {label}"] = session.seen(response, "members", "skip_assignment", "member_id")
        if response.members:
            seen["the leader's list"] = session.seen(response.members)
    valid = [label for label, one in responses.items() if not one.error] if syncs else []
    for label in sorted(valid, key=lambda one: not responses[one].members):
        response = responses[label]
        shares = [
            messages.Assignment(one.member_id, f"for {session.seen(one.member_id)}".encode())
            for one in response.members
        ]
        caller = session.state(Members).caller(group, label)
        protocol = members[label].join.protocol_type, response.protocol
        request = messages.SyncGroupRequest(session.name(group), *caller, *protocol, shares)
        is_waiting = not shares and (await _described(session, group))[0] == "CompletingRebalance"
        if not is_waiting:
            seen[f"sync of {label}"] = session.seen(await session.ask(request))
    return seen


@action(
    lambda chance: {
        "group": chance.group(),
        "member": chance.choice(MEMBERS),
        "topics": chance.usually(["t0"], ["t0", "t1"]),
        "protocols": chance.usually(["range", "sticky"], ["range"], ["sticky"], []),
        "protocol_type": chance.choice(("connect", "")) if chance.rarely(0.05) else "consumer",
        "is_static": (is_static := chance.rarely(0.3)),
        "restarts": chance.rarely(0.4),
        "session_ms": chance.choice((999, 1_800_001)) if chance.rarely(0.04) else TIMEOUT_MS,
        "version": chance.version(messages.JoinGroupRequest, 5 * is_static),
    },
    5,
)
async def join(
    session,
    group,
    member,
    topics=("t0",),
    protocols=("range",),
    protocol_type="consumer",
    is_static=False,
    restarts=False,
    session_ms=TIMEOUT_MS,
    version=None,
):
    """Join or join again. A static member that restarts has lost its member id."""
    members = session.state(Members)[group]
    if any(one.join is None for one in members.values()):
        return "the group has the other protocol"
    old = members.get(member)
    if (
        old
        and protocols
        and (
            old.join.protocol_type != protocol_type
            or {x.name for x in old.join.protocols}.isdisjoint(protocols)
        )
    ):
        return "only Kafka refuses a member that replaces all its protocols"
    instance = old.instance if old else member if is_static else None
    new = Member(old.id if old and not (restarts and instance) else "", instance)
    if (
        old
        and not new.id
        and protocols
        and _metadata(session, topics) != old.join.protocols[0].metadata
    ):
        return "only Magnetar rebalances if a static member restarts with other topics"
    new.is_leader = bool(old and old.is_leader)
    offered = [messages.GroupProtocol(name, _metadata(session, topics)) for name in protocols]
    new.join = messages.JoinGroupRequest(
        session.name(group), session_ms, TIMEOUT_MS, "", instance, protocol_type, offered
    )
    before = await _described(session, group)
    if version is not None and instance:
        version = max(version, 5)
    joining = asyncio.create_task(_joined(session.call, new, version))

    async def has_arrived() -> bool:
        await asyncio.wait([joining], timeout=0.01)
        state, ids = await _described(session, group)
        return joining.done() or (state == "PreparingRebalance" and (state, ids) != before)

    try:
        await eventually(has_arrived)
        if joining.done() and joining.result().error:
            return session.seen(joining.result(), "member_id")
        members[member] = new
        return await _rebalance(session, group, {member: joining}, True)
    finally:
        joining.cancel()


@action(
    lambda chance: {
        "group": chance.group(),
        "member": chance.choice(MEMBERS),
        "by_instance": (by_instance := chance.rarely(0.3)),
        "version": chance.version(messages.LeaveGroupRequest, 3 * by_instance),
    },
    2,
)
async def leave(session, group, member, by_instance=False, version=None):
    members = session.state(Members)[group]
    if any(one.join is None for one in members.values()):
        return "the group has the other protocol"
    if len(members) > 2 and member in members and members[member].is_leader:
        return "the next leader would be arbitrary"
    _, member_id, instance = session.state(Members).caller(group, member)
    leaving = (
        messages.LeavingMember("", member)
        if by_instance
        else messages.LeavingMember(member_id, instance)
    )
    request = messages.LeaveGroupRequest(session.name(group), member_id, [leaving])
    response = await session.call(request, version)
    if not (response.error or any(one.error for one in response.members)):
        del members[member]
    return {"left": session.seen(response)} | await _rebalance(session, group, {}, True)


@action(
    lambda chance: {
        "group": chance.group(),
        "member": chance.choice(MEMBERS),
        "change": chance.usually(0, -1, 1),
        "version": chance.version(messages.HeartbeatRequest),
    }
)
async def heartbeat(session, group, member, change=0, version=None):
    return await _heartbeat(session, group, member, change, version)


@action(
    lambda chance: {
        "group": chance.group(),
        "member": chance.choice(MEMBERS),
        "change": chance.usually(0, -1, 1),
        "protocol": chance.choice(("range", "sticky")),
        "version": chance.version(messages.SyncGroupRequest),
    }
)
async def sync(session, group, member, change=0, protocol="range", version=None):
    generation, *ids = session.state(Members).caller(group, member)
    request = messages.SyncGroupRequest(
        session.name(group), generation + change, *ids, "consumer", protocol
    )
    return session.seen(await session.call(request, version))


@action(
    lambda chance: {
        "group": chance.group(),
        "with_operations": chance.rarely(0.3),
        "version": chance.version(messages.DescribeGroupsRequest),
    },
    2,
)
async def describe_group(session, group, with_operations=False, version=None):
    request = messages.DescribeGroupsRequest([session.name(group)], with_operations)
    return session.seen((await session.call(request, version)).groups[0])


@action(
    lambda chance: {
        "states": chance.usually([], ["Stable"], ["empty"], ["odd"]),
        "types": chance.usually([], ["classic"], ["Consumer"], ["odd"]),
        "version": chance.version(messages.ListGroupsRequest),
    }
)
async def list_groups(session, states=(), types=(), version=None):
    response = await session.call(messages.ListGroupsRequest(states, types), version)
    response.groups = [one for one in response.groups if session.is_own(one.group)]
    return session.seen(response)


@action(
    lambda chance: {
        "group": chance.group(),
        "version": chance.version(messages.DeleteGroupsRequest),
    }
)
async def delete_group(session, group, version=None):
    if await session.state(SentOffsets).may_be_pending(session, group):
        return "only Kafka deletes pending offsets"
    request = messages.DeleteGroupsRequest([session.name(group)])
    return session.seen(await session.call(request, version))
