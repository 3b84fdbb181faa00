"""A running group changes its protocol in both directions (K9)."""

import asyncio
import struct
from collections import Counter
from contextlib import suppress
from random import Random
from types import SimpleNamespace

import pytest

from broker.features.groups.api import (
    JOINING,
    LEAVING,
    PAUSING,
    AssignedDescription,
    Caller,
    Commit,
    GroupError,
    GroupState,
    Heartbeat,
    Join,
    MemberInfo,
    Problem,
    SubscribedTopic,
    Wanted,
)
from broker.features.groups.consumer_protocol import (
    read_assignment,
    read_subscription,
    write_assignment,
)
from broker.features.groups.coordinator import Coordinator, GroupContext
from broker.features.groups.store import GroupStore
from broker.settings import GroupLimits
from magnetar.errors import NotOwner
from tests.broker.records import decode, encode

ID, TIMEOUT_MS = b"t" * 16, 60_000


class Harness:
    """A coordinator whose records are durable at once. Its clock moves only on request."""

    def __init__(self) -> None:
        self.size, self.records, self.now_s = 6, [], 1.0
        clock = SimpleNamespace(monotonic_s=lambda: self.now_s, wall_ms=lambda: 1)
        limits = GroupLimits(initial_rebalance_delay_s=0)
        self._context = GroupContext(limits, clock, Random(0), lambda: None)
        self.coordinator = Coordinator(self, GroupStore(), self._write, self._context)

    def refuse_if_closing(self) -> None: ...

    def touch(self) -> None: ...

    async def write_checkpoint(self) -> None: ...

    def _write(self, record, on_done) -> None:
        self.records.append(encode(record))
        asyncio.get_running_loop().call_soon(on_done, None)

    def restart(self, *, from_snapshot: bool = False) -> None:
        self.coordinator.close(NotOwner("the coordinator has died"))
        store = GroupStore()
        for record in self.records:
            store.apply(decode(record))
        if from_snapshot:
            self.records = [*map(encode, store.snapshot())]
            self.restart()
        else:
            self.coordinator = Coordinator(self, store, self._write, self._context)

    @property
    def topics(self):
        return {ID: SubscribedTopic("t", self.size)}

    async def find(self, names):
        return self.topics if "t" in names else {}

    @property
    def is_converted(self) -> bool:
        return isinstance(self.coordinator.describe("g"), AssignedDescription)

    async def settle(self, *members) -> list[int]:
        for one in members * 12:
            await one.step()
            assert_one_owner(members)
        assert self.coordinator.describe("g").state is GroupState.STABLE
        assert sorted(at for one in members for at in one.owned) == [*range(self.size)]
        return [len(one.owned) for one in members]


def assert_one_owner(members) -> None:
    assert max(Counter(at for one in members for at in one.owned).values(), default=1) == 1


class Classic:
    """A classic consumer. Each step sends one request, or waits for the last one."""

    def __init__(self, harness: Harness, is_cooperative: bool, instance_id: str = "") -> None:
        self.harness, self.is_cooperative, self.instance_id = harness, is_cooperative, instance_id
        self.id, self.generation, self.owned, self.losses = "", -1, set(), 0
        self.protocol, self.user_data = "range", b""
        self._next, self._task, self._members = self._join, None, ()

    @property
    def caller(self) -> Caller:
        return Caller(self.id, self.instance_id, self.generation)

    async def step(self) -> None:
        if self._task is None or self._task.done():
            if self._task is not None:
                self._task.result()
            self._task = asyncio.create_task(self._request())
        for _ in range(3):
            await asyncio.sleep(0)

    async def _request(self) -> None:
        try:
            await self._next()
        except NotOwner:
            pass
        except GroupError as error:
            self._next = self._join
            if error.problem is Problem.MEMBER_ID_REQUIRED:
                self.id = error.member_id
            elif error.problem is not Problem.REBALANCING:
                self.losses += bool(self.owned)
                self.owned = set()
                if error.problem is not Problem.ILLEGAL_GENERATION:
                    self.id = ""

    def join_request(self) -> Join:
        owned = write_assignment(((ID, at) for at in self.owned), self.harness.topics)[2:-4]
        protocols = {self.protocol: struct.pack(">hih1si", 1, 1, 1, b"t", -1) + owned}
        info = MemberInfo(self.id, self.instance_id, "c", "h", TIMEOUT_MS, TIMEOUT_MS, protocols)
        return Join(info, "consumer", gets_id_first=True)

    async def _join(self) -> None:
        if not self.is_cooperative:
            self.owned = set()
        joined = await self.harness.coordinator.join("g", self.join_request(), self.harness.find)
        self.id, self.generation = joined.member_id, joined.generation
        self._members, self._next = joined.members, self._sync

    def _assignments(self) -> dict[str, bytes]:
        """Assign in turn, but no partition that another member still owns."""
        owners = {
            at: one.member_id
            for one in self._members
            for _, at in read_subscription(one.protocols[self.protocol]).owned
        }
        found = {}
        for place, key in enumerate(sorted(one.member_id for one in self._members)):
            wanted = range(place, self.harness.size, len(self._members))
            free = [(ID, at) for at in wanted if owners.get(at, key) == key]
            head = write_assignment(free, self.harness.topics)[:-4]
            found[key] = head + struct.pack(">i", len(self.user_data)) + self.user_data
        return found

    async def _sync(self) -> None:
        synced = await self.harness.coordinator.sync("g", self.caller, self._assignments())
        assigned = {at for _, at in read_assignment(synced.assignment)[0]}
        self._next = self._revoke if self.owned - assigned else self._heartbeat
        self._assigned = assigned
        self.owned |= assigned

    async def _revoke(self) -> None:
        self.owned, self._next = self._assigned, self._join

    async def _heartbeat(self) -> None:
        await self.harness.coordinator.heartbeat("g", self.caller, self.harness.find)

    async def stop(self, *, for_restart: bool = False) -> None:
        if self._task is not None:
            self._task.cancel()
        self.owned = set()
        if not (for_restart and self.instance_id):
            with suppress(GroupError):
                caller = Caller("" if self.instance_id else self.id, self.instance_id)
                self.harness.coordinator.leave("g", caller)


class Modern:
    """A consumer with `group.protocol=consumer`."""

    def __init__(self, harness: Harness, name: str, instance_id: str = "") -> None:
        self.harness, self.id, self.instance_id = harness, name, instance_id
        self.epoch, self.owned, self.assignor, self.losses = JOINING, set(), "", 0

    async def step(self) -> None:
        who = self.id, self.instance_id, self.epoch, "c", "h", TIMEOUT_MS
        wanted, owned = Wanted(("t",), "", self.assignor), frozenset((ID, at) for at in self.owned)
        request = Heartbeat(*who, wanted, self.harness.topics, owned, is_full=True)
        beat = await self.harness.coordinator.beat("g", request, self.harness.find)
        self.epoch, self.owned = beat.epoch, {at for _, at in beat.assigned or ()}

    async def stop(self, *, for_restart: bool = False) -> None:
        if self.epoch != JOINING:
            self.epoch = PAUSING if for_restart else LEAVING
            await self.step()


@pytest.fixture
async def harness():
    made = Harness()
    yield made
    made.coordinator.close(NotOwner("the test has ended"))
    await asyncio.sleep(0)


async def refusal(call) -> Problem:
    with pytest.raises(GroupError) as refused:
        await call
    return refused.value.problem


@pytest.mark.parametrize("is_static", [False, True])
@pytest.mark.parametrize("is_cooperative", [False, True])
async def test_a_group_rolls_to_the_new_protocol_and_back(harness, is_cooperative, is_static):
    instances = [f"i{at}" if is_static else "" for at in range(3)]
    members = [Classic(harness, is_cooperative, one) for one in instances]
    await harness.settle(*members)

    for is_modern in (True, False):
        for at, instance in enumerate(instances):
            await members[at].stop(for_restart=True)
            members[at] = (
                Modern(harness, f"m{at}", instance)
                if is_modern
                else Classic(harness, is_cooperative, instance)
            )
            await members[at].step()
            harness.restart(from_snapshot=at == 1)

            assert await harness.settle(*members) == [2, 2, 2]
            assert harness.is_converted == (is_modern or at < 2)
            assert not any(one.losses for one in members)


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(60))
async def test_no_partition_has_two_owners_while_members_of_both_kinds_come_and_go(harness, seed):
    random, members = Random(seed), []
    for step in range(200):
        action, member = random.random(), random.choice(members or [None])
        if member is None or action < 0.04:
            members.append(Classic(harness, seed % 2, random.choice(["", f"i{step}"])))
        elif action < 0.07:
            members.append(Modern(harness, f"m{step}"))
        elif action < 0.13 and len(members) > 1:
            members.remove(member)
            await member.stop()
        elif action < 0.16:
            harness.restart(from_snapshot=random.random() < 0.5)
        else:
            await member.step()
        assert_one_owner(members)

    # A classic group does not store that a member has left, so the next coordinator waits for it.
    for one in members * 12:
        await one.step()
    described = harness.coordinator.describe("g").members
    for key in {(one[0] if harness.is_converted else one).member_id for one in described}:
        if all(key != one.id for one in members):
            harness.coordinator.leave("g", Caller(key))
    await harness.settle(*members)


async def test_a_classic_member_gets_new_partitions_and_commits_in_its_generation(harness):
    old, new = Classic(harness, True), Modern(harness, "new")
    await harness.settle(old)
    await harness.settle(old, new)
    before, harness.size = old.caller, 10

    assert await harness.settle(old, new) == [5, 5]
    commits = [Commit("t", 1, 1)]
    await harness.coordinator.commit("g", old.caller, commits)
    refused = await refusal(harness.coordinator.commit("g", before, commits))
    assert refused is Problem.ILLEGAL_GENERATION


async def test_a_classic_member_that_does_not_join_again_is_removed(harness):
    old, new = Classic(harness, False), Modern(harness, "new")
    await harness.settle(old)
    for _ in range(3):
        await new.step()
        heartbeat = harness.coordinator.heartbeat("g", old.caller, harness.find)
        assert await refusal(heartbeat) is Problem.REBALANCING
        harness.now_s += TIMEOUT_MS / 3000

    harness.coordinator._advance("g")

    assert await harness.settle(new) == [6]


@pytest.mark.parametrize("reason", ["own assignor", "invalid request"])
async def test_a_refused_conversion_changes_nothing(harness, reason):
    old, new = Classic(harness, False), Modern(harness, "new")
    if reason == "own assignor":
        old.protocol, old.user_data = "stream", b"tasks"
    new.assignor = "unknown" if reason == "invalid request" else ""
    await harness.settle(old)
    records = [*harness.records]

    problem = await refusal(new.step())

    assert problem is (Problem.UNSUPPORTED_ASSIGNOR if new.assignor else Problem.OTHER_KIND)
    assert (harness.records, harness.is_converted) == (records, False)


@pytest.mark.parametrize("reason", ["other type", "other assignor", "bad metadata"])
async def test_a_converted_group_refuses_a_classic_member_that_does_not_fit(harness, reason):
    await harness.settle(Modern(harness, "new"), Classic(harness, False))
    request = Classic(harness, False).join_request()
    protocols = {
        "other assignor": {"sticky": request.member.protocols["range"]},
        "bad metadata": {"range": b"\0\1\x7f\xff\xff\xff"},
    }.get(reason, request.member.protocols)
    kind = "connect" if reason == "other type" else "consumer"
    request = Join(request.member._replace(protocols=protocols), kind)

    refused = await refusal(harness.coordinator.join("g", request, harness.find))

    assert refused is Problem.INCONSISTENT_PROTOCOL
