"""What a session is owed for its time offline, and what a shared subscription takes back."""

import pytest

from broker.features.mqtt.state.skipped import MAX_BOUNDS, from_ordinal, is_skipped, with_bound
from broker.settings import MqttLimits
from tests.broker.protocols.mqtt.raw import PERSISTENT


@pytest.mark.parametrize("how", ["crash", "snapshot"])
async def test_a_lagging_session_gets_qos_0_only_from_its_time_online(empty_cluster, how):
    cluster = empty_cluster
    await cluster.add(mqtt=MqttLimits(queued_per_session=2))
    sender, phone = await cluster.client(), await cluster.client("phone", **PERSISTENT)
    await phone.subscribe("a")
    await phone.disconnect()
    await sender.publish("a", b"1", b"2", b"3", b"4", b"5")
    await sender.publish("a", b"offline", qos=0)
    await sender.sync()
    phone = await cluster.client("phone", receive_maximum=1, **PERSISTENT)
    await sender.publish("a", b"online", qos=0)
    await sender.sync()
    await phone.disconnect()
    await sender.publish("a", b"offline again", qos=0)
    await sender.publish("a", b"6")
    await sender.disconnect()
    await cluster.reload(how)

    phone = await cluster.client("phone", **PERSISTENT)

    assert await phone.payloads(7) == [b"1", b"2", b"3", b"4", b"5", b"online", b"6"]


def test_the_times_offline_are_bounded_by_forgetting_the_oldest():
    bounds = ()
    for ordinal in range(MAX_BOUNDS + 1):
        bounds = with_bound(bounds, ordinal)

    assert [is_skipped(bounds, one) for one in range(5)] == [False, False, True, False, True]
    assert from_ordinal(bounds, MAX_BOUNDS + 9) == (MAX_BOUNDS,)


@pytest.mark.parametrize("how", ["stay", "crash", "snapshot"])
async def test_a_shared_subscription_takes_back_qos_1_but_not_qos_2(cluster, how):
    dying = await cluster.client("dying", **PERSISTENT)
    await dying.subscribe("$share/g/jobs", qos=2)
    await dying.subscribe("own")
    await dying.publish("jobs", b"twice", qos=2)
    await dying.publish("own", b"own")
    await dying.publish("jobs", b"1", b"2")
    old_ids = {(await dying.peek()).packet_id for _ in range(4)}
    healthy = await cluster.client("healthy", **PERSISTENT)
    await healthy.subscribe("$share/g/jobs", qos=2)

    dying.drop()

    assert await healthy.payloads(2) == [b"1", b"2"]
    await healthy.disconnect()
    if how != "stay":
        await cluster.reload(how)
    dying = await cluster.client("dying", **PERSISTENT)
    await dying.publish("jobs", b"3")
    found = await dying.receive(3)
    assert [one.payload for one in found] == [b"twice", b"own", b"3"]
    assert found[-1].packet_id not in old_ids


@pytest.mark.parametrize("how", ["crash", "snapshot"])
async def test_messages_stay_with_an_offline_member_until_another_one_connects(cluster, how):
    first = await cluster.client("first", **PERSISTENT)
    await first.subscribe("$share/g/jobs")
    await first.publish("jobs", b"1")
    sent = await first.peek()
    await first.disconnect()
    first = await cluster.client("first", **PERSISTENT)
    assert await first.peek() == sent._replace(is_duplicate=True)
    await first.disconnect()
    await (sender := await cluster.client()).publish("jobs", b"2")
    await sender.disconnect()
    await cluster.reload(how)

    second = await cluster.client("second")
    await second.subscribe("$share/g/jobs")

    assert await second.payloads(2) == [b"1", b"2"]


async def test_a_shared_message_keeps_its_retain_flag_when_its_member_ends(cluster):
    members = [await cluster.client(name) for name in ("leaving", "staying")]
    for one in members:
        await one.subscribe("$share/g/state", options=8)
    await members[1].publish("state", b"on", retain=True)
    assert (await members[0].peek()).retain

    await members[0].disconnect()

    assert [(one.payload, one.retain) for one in await members[1].receive()] == [(b"on", True)]
