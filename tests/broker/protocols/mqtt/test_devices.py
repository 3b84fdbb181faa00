"""The administration of sessions, and what `doctor` says about them."""

import asyncio
import json
import shlex

import aiohttp
import pytest
from typer.testing import CliRunner

from broker.features.mqtt.feature import Mqtt
from broker.settings import MqttLimits
from magnetar.admin.device_values import DeviceSubscription, DeviceTopic, DeviceWill
from magnetar.admin.inspection_values import Subject
from magnetar.admin.pages import PageRequest
from magnetar.cli.app import app as cli
from magnetar.errors import ConnectionFailed, InvalidArgument, ResourceNotFound
from tests.broker.protocols.http.rest.world import Rest
from tests.broker.protocols.mqtt.conftest import TOPIC
from tests.broker.protocols.mqtt.raw import PERSISTENT, Will
from tests.broker.protocols.mqtt.wills import watching, wills_of, without_owner
from tests.support.waiting import eventually

extended = pytest.mark.extended
ADMINISTRATIVE_ACTION = 0x98


async def offline(cluster, client_id, *filters, qos=1, **options):
    one = await cluster.client(client_id, **PERSISTENT | options)
    await one.subscribe(*filters, qos=qos)
    await one.disconnect()


async def command(cluster, text: str):
    words = [*shlex.split(text.removeprefix("magnetar ")), "--url"]
    words.append(f"magnetar://{cluster.nodes[0].address}")
    return await asyncio.to_thread(CliRunner().invoke, cli, words)


async def device_findings(admin, topic=""):
    return [one for one in await admin.diagnose(topic) if one.subject]


async def test_sessions_are_listed_described_and_ended(cluster):
    admin, watcher = (await cluster.sdk()).admin, await watching(cluster)
    await offline(cluster, "lamp", "lamp/#")
    will = Will("wills", b"gone", delay_s=600)
    lock = await cluster.client("lock", will=will, keep_alive_s=90, **PERSISTENT)
    await lock.subscribe("lock/in", qos=2, options=4, subscription_id=7)
    await lock.subscribe("$share/crew/jobs")
    await watcher.publish("lamp/in", b"1", b"2")
    await watcher.publish("lock/in", b"3")
    await lock.peek()

    found = await admin.devices.list(page=PageRequest("L", "-backlog", limit=2))
    device = await admin.devices.get("lock")

    assert [
        (x.client_id, x.state, x.backlog_messages, x.in_flight_messages) for x in found.devices
    ] == [
        ("lamp", "offline", 2, 0),
        ("lock", "connected", 1, 1),
    ]
    assert found.topics == (DeviceTopic(TOPIC, 3, 2, 0),) and found.page.total == 3
    assert device.subscriptions == (
        DeviceSubscription("jobs", 1, False, False, 0, "crew", 1),
        DeviceSubscription("lock/in", 2, True, False, 7),
    )
    assert device.will == DeviceWill("wills", 4, 1, False, 600)
    assert (device.connection.protocol_version, device.connection.keep_alive_s) == ("5", 90)
    assert device.summary.address == "{}:{}".format(*lock.writer.get_extra_info("sockname"))
    entry = cluster.nodes[0].broker.connections.get(device.connection.id)
    assert (entry.namespace, entry.client_id) == ("public/default", "lock")
    assert "has disconnected" in (await admin.devices.get("lamp")).last_disconnect.reason
    assert not await device_findings(admin)

    assert await admin.devices.end_session("lock") == 1
    assert await lock.closed() == ADMINISTRATIVE_ACTION
    assert await wills_of(watcher) == [b"gone"]
    with pytest.raises(ResourceNotFound, match="an administrator has ended"):
        await admin.devices.get("lock")


@extended
async def test_an_unloaded_topic_is_listed_without_loading_it_or_reading_others(cluster):
    admin = (await cluster.sdk()).admin
    await cluster.add()
    await offline(cluster, "lamp", "lamp/#", "$share/crew/jobs")
    await (publisher := await cluster.client()).publish("lamp/in", b"1", b"2", retain=True)
    await publisher.disconnect()
    await admin.topics.create("plain")
    await admin.topics.unload("plain")
    loaded = await admin.devices.list()
    for node in cluster.nodes:
        for link in [*node.broker.mqtt.links.values()]:
            link.close()
    await cluster.reload("unload")

    await eventually(admin.devices.list, loaded)
    assert not any(len(one.broker.registry) for one in cluster.nodes)
    assert [x[0] for one in cluster.nodes for x in one.broker.stored_states._cache] == [TOPIC]
    assert not (await admin.devices.list(state="connected")).devices
    assert not (await admin.devices.list(namespace="public/other")).topics
    for wrong in ({"state": "up"}, {"namespace": "public"}, {"page": PageRequest(sort="x")}):
        with pytest.raises(InvalidArgument):
            await admin.devices.list(**wrong)


@extended
@pytest.mark.parametrize("how", ["unload", "crash"])
async def test_an_ended_session_stays_ended_and_returns_shared_messages(cluster, how):
    admin = (await cluster.sdk()).admin
    other = await cluster.add()
    await offline(cluster, "spare", "$share/crew/jobs")
    worker = await cluster.client("worker", other, will=Will("wills", b"gone"), **PERSISTENT)
    await worker.subscribe("own", "$share/crew/jobs")
    watcher = await watching(cluster)
    await watcher.publish("jobs", b"job")
    await watcher.publish("own", b"private")
    await worker.until(lambda: len(worker.messages) == 2)

    await admin.devices.end_session("worker")
    await cluster.reload(how)

    assert (await wills_of(watcher)).count(b"gone") >= 1
    assert not (await cluster.client("worker", **PERSISTENT)).session_present
    assert await (await cluster.client("spare", **PERSISTENT)).payloads() == [b"job"]


@extended
async def test_a_disconnected_client_keeps_its_session_and_its_will_waits(cluster):
    admin, watcher = (await cluster.sdk()).admin, await watching(cluster)
    patient = await cluster.client("a", will=Will("wills", b"a", delay_s=600), **PERSISTENT)
    hasty = await cluster.client("b", version=4, will=Will("wills", b"b"))
    await patient.subscribe("in")

    await admin.devices.disconnect("a")
    await admin.devices.disconnect("b")

    assert (await patient.closed(), await hasty.closed()) == (ADMINISTRATIVE_ACTION, None)
    assert await wills_of(watcher) == [b"b"]
    with pytest.raises(ResourceNotFound, match="is not connected"):
        await admin.devices.disconnect("a")
    await watcher.publish("in", b"kept")
    assert "administrator has closed" in (await admin.devices.get("a")).last_disconnect.reason
    assert await admin.devices.end_session("a") == 1
    assert await wills_of(watcher) == [b"a"]


@extended
async def test_a_session_ends_after_the_messages_that_its_client_has_sent(cluster):
    admin, watcher = (await cluster.sdk()).admin, await watching(cluster)
    busy = await cluster.client("busy", will=Will("wills", b"will"), **PERSISTENT)
    intake, gate = cluster.topic.features.get(Mqtt).coordinator.intake, asyncio.Event()
    store = intake._store

    async def store_later(messages, size_bytes):
        await gate.wait()
        await store(messages, size_bytes)

    intake._store = store_later
    busy.start_publishing("wills", b"last words")
    await eventually(lambda: intake.pending_bytes > 0)
    calls = [asyncio.create_task(admin.devices.end_session("busy")) for _ in range(2)]
    await eventually(lambda: len(cluster.topic.features.get(Mqtt).coordinator._admin_calls), 2)
    gate.set()
    await asyncio.gather(*calls)

    assert await wills_of(watcher) == [b"last words", b"will"]


@extended
async def test_a_call_fails_if_the_topic_closes_before_its_write(cluster):
    admin = (await cluster.sdk()).admin
    await offline(cluster, "lamp", "in")
    coordinator = cluster.topic.features.get(Mqtt).coordinator
    coordinator._journal._written = lambda *_: None

    call = asyncio.create_task(admin.devices.end_session("lamp"))
    await eventually(lambda: len(coordinator._admin_calls), 1)
    cluster.topic.abandon()

    with pytest.raises(ConnectionFailed, match="outcome is unknown"):
        await call


@extended
async def test_a_connection_is_described_after_a_move_and_cannot_resume_an_ended_session(cluster):
    admin = (await cluster.sdk()).admin
    lamp = await cluster.client("lamp", keep_alive_s=30, **PERSISTENT)
    before = await admin.devices.get("lamp")
    await cluster.reload("unload")
    await lamp.sync()
    assert await admin.devices.get("lamp") == before

    gate = without_owner(cluster.nodes[0])
    await cluster.reload("unload")
    assert (await admin.devices.get("lamp")).summary.state == "reconnecting"
    await admin.devices.end_session("lamp")
    gate.set()

    assert await lamp.closed()
    assert not (await cluster.client("lamp", **PERSISTENT)).session_present


@extended
@pytest.mark.parametrize("options", [{}, PERSISTENT, {"will": Will("wills", b"gone")}])
async def test_doctor_names_two_clients_with_one_id(cluster, options):
    admin = (await cluster.sdk()).admin
    clients = [await cluster.client("twin", **options) for _ in range(3)]
    assert not await device_findings(admin)
    clients += [await cluster.client("twin", **options) for _ in range(2)]

    [finding] = await device_findings(admin)

    assert finding.code == "client_id_shared"
    assert finding.subject == Subject("device", "public/default", "twin")
    for one in clients[-2:]:
        assert "{}:{}".format(*one.writer.get_extra_info("sockname")) in finding.problem
    assert "took over from" in (await command(cluster, finding.command)).output


@extended
async def test_doctor_says_why_a_client_without_a_session_keeps_being_disconnected(cluster):
    admin = (await cluster.sdk()).admin

    async def fail():
        faulty = await cluster.client("faulty")
        faulty.start_publishing("a/+", b"")
        await faulty.closed()

    await fail()
    await fail()
    assert not await device_findings(admin)
    await fail()

    async def codes():
        return [one.code for one in await device_findings(admin)]

    await eventually(codes, ["client_disconnected"])
    assert "a/+" in (await device_findings(admin))[0].problem
    await (await cluster.client("faulty")).disconnect()
    await eventually(codes, [])


@extended
async def test_doctor_tells_an_offline_client_from_one_that_does_not_acknowledge(
    cluster, monkeypatch
):
    monkeypatch.setattr("broker.service.doctor.hold_rules.MQTT_BACKLOG_MESSAGES", 3)
    admin = (await cluster.sdk()).admin
    await offline(cluster, "away", "in")
    stuck = await cluster.client("stuck", receive_maximum=1, **PERSISTENT)
    await stuck.subscribe("in")
    await (await cluster.client()).publish("in", b"1", b"2", b"3")
    message = await stuck.peek()
    [connection] = (
        one
        for one in cluster.topic.features.get(Mqtt).coordinator._delivery.online.values()
        if one.client_id == "stuck"
    )
    connection.progress_ms -= 61_000

    for topic in ("", "mqtt"):
        away, silent = await device_findings(admin, topic)
        assert (away.code, away.subject.name) == ("no_consumers", "away")
        assert (silent.code, silent.subject.name) == ("not_acknowledging", "stuck")
    assert "is sent no more" in silent.effect

    assert away.command.startswith("magnetar admin devices get away")
    ending = away.command.replace(" get ", " end-session ")
    assert "backlog of 3 messages" in (await command(cluster, f"{ending} --yes")).output
    await stuck.acknowledge(message)
    await stuck.peek()
    assert not await device_findings(admin)


@extended
async def test_dropped_messages_are_counted_by_cause(empty_cluster):
    cluster = empty_cluster
    await cluster.add(mqtt=MqttLimits(queued_per_session=2))
    admin = (await cluster.sdk()).admin
    small = await cluster.client("small", maximum_packet_size=100)
    await small.subscribe("large")
    await offline(cluster, "sleepy", "news", qos=0)
    await offline(cluster, "late", "news")
    await offline(cluster, "brief", "news")
    publisher = await cluster.client()
    await publisher.publish("large", bytes(200), qos=0)
    await publisher.publish("large", bytes(200), b"fits")
    await publisher.publish("news", b"1", b"2", b"3", b"4", b"5")
    assert await small.payloads() == [b"fits"]
    await small.sync()
    mqtt = cluster.topic.features.get(Mqtt)
    brief = mqtt.store.by_client["brief"]
    brief.opened = brief.opened._replace(offline_ms=1)
    mqtt.coordinator.clients._on_timer(brief)
    await admin.topics.truncate("mqtt")
    mqtt.coordinator.read_again()
    await cluster.client("late", **PERSISTENT)

    async def dropped(client_id):
        return {x.cause: x.messages for x in (await admin.devices.get(client_id)).dropped}

    await eventually(lambda: dropped("late"), {"deleted": 5})
    assert await dropped("small") == {"too_large": 2}
    assert await dropped("sleepy") == {"offline": 5}
    problems = {one.subject.name: one.problem for one in await device_findings(admin)}
    assert problems.keys() == {"small", "late", "brief"}
    assert "lost 5 messages: its session expired" in problems["brief"]


@extended
async def test_the_command_line_and_rest_do_the_same(cluster):
    await offline(cluster, "a/b", "in")
    await offline(cluster, "c", "in")
    publisher = await cluster.client("d")
    await publisher.publish("in", b"\xff", retain=True)
    await publisher.publish("site/7/state", b"on", retain=True)

    async def printed(text):
        result = await command(cluster, f"admin devices {text}")
        return result.output + str(result.exception or "")

    assert "1 more; continue with --offset 1" in await printed("list --state offline --limit 1")
    assert json.loads(await printed("get c --json"))["summary"]["backlog_messages"] == 1
    assert "a backlog of 1 message; add --yes" in await printed("end-session c")
    assert "site/7/state" in await printed("list-retained --mqtt-filter +/+/state")
    assert "site/7" in await printed("list-retained site/")
    assert "  on" in await printed("get-retained site/7/state")
    async with aiohttp.ClientSession() as http:
        rest, base = Rest(cluster.nodes[0], http), "devices/public/default/mqtt"
        _, found = await rest("GET", "devices?search=a/b")
        assert [x["clientId"] for x in found["devices"]] == ["a/b"]
        _, device = await rest("GET", f"{base}/sessions/a%2Fb")
        assert device["subscriptions"][0]["filter"] == "in"
        _, tree = await rest("GET", f"{base}/retained")
        assert tree["nodes"][0]["message"]["payloadBase64"] == "/w=="
        assert (await rest("GET", f"{base}/retained/site%2F7%2Fstate"))[1]["payload"] == "on"
        assert await rest("DELETE", f"{base}/sessions/a%2Fb") == (200, {"backlogMessages": 1})
        assert (await rest("DELETE", f"{base}/sessions/d/connection"))[0] == 204
        assert (await rest("DELETE", f"{base}/retained/in"))[0] == 204
        for path in ("sessions/a%2Fb", "retained/in"):
            assert (await rest("GET", f"{base}/{path}"))[0] == 404
    assert "deleted the retained" in await printed("delete-retained site/7/state --yes")
    assert "no retained messages" in await printed("list-retained")
    assert "is not connected" in await printed("disconnect c")
