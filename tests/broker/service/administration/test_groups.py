"""Lists, describes, resets and deletes Kafka's groups, at two brokers with access control."""

import json
from dataclasses import replace
from itertools import count

import aiohttp
import pytest

from broker.features.groups.coordinator import topic_of
from broker.protocols.kafka.messages import groups
from broker.protocols.rpc.administration.group_inspection_calls import RemoteGroups
from magnetar.admin.acl_values import Acl
from magnetar.admin.pages import PageRequest
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    ResourceInUse,
    ResourceNotFound,
    TopicNotFound,
    Unauthorized,
)
from tests.broker.access.conftest import made
from tests.broker.access.guarded import bearer, client, get
from tests.broker.protocols.kafka.conftest import quick_mirror
from tests.broker.protocols.kafka.secured import SALES
from tests.broker.protocols.kafka.sharing import EARLIEST, configure, starts
from tests.broker.service.administration.shop import shop
from tests.sim.kafka.share_member import ShareMember
from tests.sim.kafka.wire import TIME_MS, batch
from tests.support.waiting import eventually

__all__ = ["made", "quick_mirror", "shop"]

extended = pytest.mark.extended


def moves(preview) -> list[tuple]:
    return [
        (x.old_offset, x.new_offset, x.skipped_messages, x.repeated_messages)
        for x in preview.changes
    ]


async def test_a_reset_applies_its_preview_or_nothing(shop):
    await shop.commit("g", 6, 1)
    assert moves(await shop.preview("earliest")) == [(6, 0, 0, 6), (1, 0, 0, 1)]
    assert moves(await shop.preview("time", TIME_MS + 5)) == [(6, 5, 0, 1), (1, 4, 3, 0)]
    assert moves(await shop.preview("shift", -2)) == [(6, 4, 0, 2), (1, 0, 0, 1)]
    assert moves(await shop.preview("offset", 99, topic="t", partition=1)) == [(1, 4, 3, 0)]
    stale = await shop.preview("latest")
    await shop.commit("g", 6, 2)
    with pytest.raises(ResourceInUse, match="partition 1 of 't' now has the offset 2"):
        await shop.groups.reset(stale)
    preview, member = await shop.preview("latest"), await shop.join("g", 0)
    for refused in (
        shop.groups.reset(preview),
        shop.preview("latest"),
        shop.groups.delete("g", namespace=SALES),
    ):
        with pytest.raises(ResourceInUse, match="has 1 member"):
            await refused
    assert await shop.offsets("g") == [6, 2]
    await shop.raw.call(groups.LeaveGroupRequest("g", member[1]), 1)
    await shop.at_owner(lambda raw: raw.produce("t", batch(b"after the preview")))

    await shop.groups.reset(preview)
    await shop.groups.reset(preview)

    assert await shop.offsets("g") == [10, 4]
    await eventually(shop.rows, [("g", "classic", "empty", 0, ("t",), 1)])
    await shop.groups.delete("g", namespace=SALES)
    assert await shop.offsets("g") == [-1, -1]
    with pytest.raises(ResourceNotFound):
        await shop.groups.get("g", namespace=SALES)


@extended
async def test_a_reset_of_many_partitions_is_one_record(shop, monkeypatch):
    await shop.commit("g", 1, 1)
    await shop.admin.topics.create(f"{SALES}/wide", 250)
    preview, sizes = await shop.preview("latest", topic="wide"), []
    apply = "broker.features.groups.store.GroupStore._commit"
    monkeypatch.setattr(apply, lambda _store, _group, found: sizes.append(len(found)))

    await shop.groups.reset(preview)

    assert sizes == [250]


@extended
async def test_members_are_consumers_before_their_first_commit(shop):
    _, member_id = await shop.join("g", 1)

    async def is_counted():
        return (await shop.groups.get("g", namespace=SALES)).lag

    await eventually(is_counted)
    [stats] = (await shop.admin.topics.stats(f"{SALES}/t")).groups
    group = await shop.groups.get("g", namespace=SALES)

    assert (stats.state, stats.backlog_messages) == ("stable", 4)
    assert [(x.name, x.address, x.partitions) for x in stats.members] == [
        (member_id, "127.0.0.1", (1,))
    ]
    assert [(x.offset, x.end_offset, x.lag, x.member_ids) for x in group.partitions] == [
        (None, 10, None, ()),
        (None, 4, 4, (member_id,)),
    ]
    assert (group.members[0].user, group.missing_topics) == ("boss", ("u",))
    assert [one.cause for one in group.rebalances] == ["joined"]
    metrics = [(await get(node, "/metrics", bearer("root")))[1] for node in shop.nodes]
    assert 'magnetar_group_members{group="g",namespace="shop/sales"} 1.0' in "".join(metrics)
    for node in shop.nodes:
        page = (await get(node, "/console/topics?topics-sort=-consumers", bearer("boss")))[1]
        assert '<td class="number">1</td>' in page


@extended
async def test_the_list_is_paged_by_lag_and_loads_no_topic(shop):
    for number in range(8):
        await shop.commit(f"g{number}", number, 4)
    expected = [(f"g{at}", "classic", "empty", 0, ("t",), 10 - at) for at in range(8)]
    await eventually(shop.rows, expected)
    await shop.unload()

    await eventually(shop.rows, expected)
    found = await shop.groups.list(namespace=SALES, page=PageRequest("G", "lag", 1, 2))

    assert [(x.name, x.lag, x.is_lag_complete) for x in found.groups] == [
        ("g6", 4, True),
        ("g5", 5, True),
    ]
    assert (found.page.total, found.page.unanswered, shop.loaded()) == (8, {}, [])
    assert (await shop.groups.get("g3", namespace=SALES)).lag == 7


@extended
async def test_a_lag_that_an_unloaded_topic_omits_is_read_from_its_state(shop, monkeypatch):
    monkeypatch.setattr("broker.topic.retention.backlog_summary.STORED_BYTES", 1_500)
    for name, offset in zip("abcd", (0, 1, 9, 10), strict=True):
        await shop.commit(name * 1_000, offset, 4)
    await shop.at_owner(lambda raw: raw.trim("t", 2))
    async with client(shop.nodes[0], "boss") as boss:
        producer = await boss.create_producer(f"{SALES}/t-partition-0")
        await producer.send(b"aborted", transaction=(transaction := boss.transaction()))
        await transaction.abort()
    expected = [(8, True), (8, True), (1, True), (0, True)]

    async def lags():
        return [(one.lag, one.is_lag_complete) for one in (await shop.groups.list()).groups]

    await eventually(lags, expected)
    with monkeypatch.context() as patch:
        patch.setattr(
            "broker.service.administration.groups.unloaded_lags._stored_lags", lambda *_: None
        )
        await shop.unload()
        await eventually(lags, [(8, True), *[(0, False)] * 3])
    assert (await lags(), shop.loaded()) == (expected, [])


@extended
async def test_offsets_apply_to_no_later_topic_and_a_grown_one_has_new_partitions(shop):
    await shop.commit("g", 6, 1)
    preview = await shop.preview("latest")
    await shop.admin.topics.grow(f"{SALES}/t", 3)

    async def grown():
        return moves(await shop.preview("earliest"))

    await eventually(grown, [(6, 0, 0, 6), (1, 0, 0, 1), (None, 0, 0, 0)])
    assert len((await shop.preview("shift", 1)).changes) == 2
    await shop.admin.topics.delete(f"{SALES}/t", force=True)
    await shop.fill()

    await eventually(shop.rows, [("g", "classic", "empty", 0, (), 0)])
    with pytest.raises(ResourceInUse, match="was deleted"):
        await shop.groups.reset(preview)
    with pytest.raises(InvalidArgument, match="has no offsets to move; name a topic"):
        await shop.preview("latest")
    with pytest.raises(TopicNotFound, match="has no partition 2"):
        await shop.preview("latest", topic="t", partition=2)
    assert (await shop.groups.get("g", namespace=SALES)).partitions == ()


@extended
async def test_a_share_group_is_listed_reset_and_deleted(shop):
    assert not await configure(shop.raws[0], EARLIEST)
    members = {raw: ShareMember(raw.call, "m") for raw in shop.raws}
    await shop.at_owner(lambda raw: members[raw].heartbeat("t"))
    member = members[shop.raw]
    await eventually(shop.rows, [("g", "share", "stable", 1, ("t",), 14)])
    group = await shop.groups.get("g", namespace=SALES)
    assert [(x.offset, x.lag, x.member_ids) for x in group.partitions] == [
        (0, 10, ("m",)),
        (0, 4, ("m",)),
    ]
    with pytest.raises(ResourceInUse, match="has 1 member"):
        await shop.preview("latest")
    await member.leave()

    preview = await shop.preview("offset", 7)
    await shop.groups.reset(preview)

    assert moves(preview) == [(0, 7, 7, 0), (0, 4, 4, 0)]
    assert await starts(shop.raws[0]) == [(7, 3), (4, 0)]
    await shop.unload()
    await eventually(shop.rows, [("g", "share", "empty", 0, ("t",), 3)])
    assert shop.loaded() == []
    await shop.groups.delete("g", namespace=SALES)
    assert not await shop.admin.subscriptions.list(f"{SALES}/t")
    await eventually(shop.rows, [])


@extended
async def test_each_call_needs_the_acls_of_the_kafka_port(shop):
    await shop.fill("secret")
    for group, topic in (("g", "t"), ("g", "secret"), ("other", "t")):
        await shop.commit(group, 6, 1, topic=topic)
    preview = await shop.preview("latest", topic="t")

    async def allow(operation: str, kind: str, name: str) -> None:
        await shop.admin.acls.create(SALES, [Acl("User:svc", operation, kind, name)])

    async def succeeds(call) -> bool:
        try:
            await call()
        except Unauthorized:
            return False
        return True

    async with client(shop.nodes[1], "svc") as svc:
        own = svc.admin.groups

        async def rows():
            found = await own.list()
            return [(x.name, x.topics, x.lag) for x in found.groups], found.page.total

        assert await rows() == ([], 0)
        assert not await succeeds(lambda: own.get("g", namespace=SALES))
        await allow("describe", "group", "g")
        await allow("describe", "topic", "t")
        await eventually(rows, ([("g", ("t",), 7)], 1))
        assert {x.topic for x in (await own.get("g", namespace=SALES)).partitions} == {"t"}
        for kind, name in (("group", "g"), ("topic", "t")):
            assert not await succeeds(lambda: own.reset(preview))
            await allow("read", kind, name)
        await eventually(lambda: succeeds(lambda: own.reset(preview)))
        secret = await shop.preview("latest", topic="secret")
        assert not await succeeds(lambda: own.reset(secret))
        assert not await succeeds(lambda: own.reset(replace(preview, group="other")))
        assert not await succeeds(lambda: own.delete("g", namespace=SALES))
        await allow("delete", "group", "g")
        await eventually(lambda: succeeds(lambda: own.delete("g", namespace=SALES)))


@extended
async def test_a_silent_broker_is_named_and_no_group_counts_as_dead(shop, monkeypatch):
    async def lose_call(*_: object) -> None:
        raise ConnectionFailed("lost")

    names = (f"g{number}" for number in count())
    while not any(
        topic_of(group := next(names)) in x.name for x in shop.nodes[1].broker.registry.all()
    ):
        await shop.commit(group, 1, 1)
    await shop.commit(group, 1, 1)
    for name in ("coordinated", "lags", "of_topics"):
        monkeypatch.setattr(RemoteGroups, name, lose_call)

    async def state():
        found = (await shop.admin.topics.stats(f"{SALES}/t")).groups
        return [one.state for one in found if one.name == group]

    await eventually(state, [""])
    assert (await shop.groups.list()).page.unanswered == {"b2": "it did not respond"}


@extended
async def test_statistics_ask_no_coordinator_in_a_namespace_without_groups(shop, monkeypatch):
    monkeypatch.delattr(RemoteGroups, "of_topics")
    assert (await shop.admin.topics.stats(f"{SALES}/t")).groups == ()


@extended
async def test_doctor_tells_a_dead_group_from_a_stuck_partition(shop, monkeypatch):
    await shop.commit("dead", 6, 1)
    await shop.commit("stuck", 10, 1, member=await shop.join("stuck", 0, 1))
    await shop.commit("slow", 6, 1, member=await shop.join("slow", 0, 1))
    await shop.commit("unread", 6, 4, member=await shop.join("unread", 1))
    await shop.commit("fine", 10, 4)
    assert not [one for one in await shop.admin.diagnose() if one.subject]
    for rules in ("hold_rules", "group_rules"):
        monkeypatch.setattr(f"broker.service.doctor.{rules}.LAGGING_S", 0)

    async def findings(topic: str = ""):
        found = [one for one in await shop.admin.diagnose(topic) if one.code == "group_lags"]
        return {x.subject.name: x.problem.partition("behind")[2].split(" '")[0] for x in found}

    expected = {
        "dead": ", and has no members",
        "stuck": ", only in partition 1 of member",
        "slow": ", and its member",
        "unread": ", and none of its members reads partition 0",
    }
    await eventually(findings, expected)
    assert await findings(f"{SALES}/t") == expected
    await shop.keep_rebalancing("dead")
    for topic in ("", f"{SALES}/t"):
        found = [
            x for x in await shop.admin.diagnose(topic) if x.subject and x.subject.name == "dead"
        ]
        assert [one.code for one in found] == ["group_rebalancing"]


@extended
async def test_a_producer_is_not_told_the_hosts_of_members_that_have_left(shop):
    await shop.commit("g", 6, 1)
    await shop.keep_rebalancing("g")

    assert "127.0.0.1" in repr((await shop.admin.topics.stats(f"{SALES}/t")).groups)
    async with client(shop.nodes[0], "app") as app:
        [group] = (await app.admin.topics.stats(f"{SALES}/t")).groups
        findings = await app.admin.diagnose(f"{SALES}/t")

    assert group.rebalances
    assert "127.0.0.1" not in repr((group, findings))


@extended
async def test_doctor_names_a_missing_topic_until_it_is_created(shop):
    member = {raw: ShareMember(raw.call, "m", "workers") for raw in shop.raws}
    await shop.at_owner(lambda raw: member[raw].heartbeat("ordres"))
    await shop.join("reading", 0)

    async def problems():
        return [one.problem for one in await shop.admin.diagnose() if one.subject]

    assert await problems() == [
        "group 'workers' subscribes to the topic 'ordres', which does not exist in shop/sales"
    ]
    await shop.admin.topics.create(f"{SALES}/ordres")
    await eventually(problems, [])


@extended
async def test_the_commands_and_routes(shop):
    await shop.commit("g", 6, 1)
    where = "g", f"--namespace={SALES}"
    await eventually(lambda: shop.rows(), [("g", "classic", "empty", 0, ("t",), 7)])

    assert "shop/sales g classic empty 0 7 t" in await shop.command("list", "--sort=-lag")
    assert "t 0 6 10 4" in await shop.command("get", *where)
    shown = await shop.command("reset", *where, "--to=latest", "--dry-run")
    assert "t 0 6 10 4 0 0 t 1 1 4 3 0 0 nothing was changed" in shown
    assert await shop.offsets("g") == [6, 1]
    shown = await shop.command(
        "reset", *where, "--shift=-1", "--topic=t", "--partition=0", "-y", "--json"
    )
    assert json.loads(shown)["changes"][0]["repeated_messages"] == 1
    assert await shop.offsets("g") == [5, 1]

    base, path = f"http://{shop.nodes[1].admin_address}", f"/admin/v2/groups/{SALES}/g"
    async with aiohttp.ClientSession(base, headers={"Authorization": bearer("boss")}) as http:
        listed = await (await http.get("/admin/v2/groups?tenant=shop&sort=-lag")).json()
        assert [one["name"] for one in listed["groups"]] == ["g"]
        assert (await (await http.get("/admin/v2/groups?tenant=public")).json())["groups"] == []
        assert (await (await http.get(path)).json())["partitions"][0]["endOffset"] == 10
        preview = await (await http.get(f"{path}/reset?to=offset&value=2")).json()
        assert (await http.post(f"{path}/reset", json=preview)).status == 204
        assert await shop.offsets("g") == [2, 2]
        assert (await http.get(f"{path}/reset?to=offset")).status == 412
        assert [(await http.delete(path)).status for _ in range(2)] == [204, 404]
    await shop.commit("g", 1, 4)
    lag = json.loads(await shop.command("get", *where, "--json"))["lag"]
    assert (
        json.loads(await shop.command("delete", *where, "--yes", "--json"))["messages"] == lag > 0
    )
    assert await shop.offsets("g") == [-1, -1]
