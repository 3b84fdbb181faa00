"""The figures of queues and consumers, connections, and health checks."""

from urllib.parse import quote

import pytest
from pika.exceptions import ConnectionClosedByBroker

from broker.service.administration.queues import view as queue_view
from broker.service.health import BrokerHealth
from magnetar.errors import AlreadyClosed, ConnectionFailed
from tests.broker.protocols.amqp.conftest import Inbox, process_events_until, publish
from tests.broker.protocols.http.rabbitmq.conftest import ours
from tests.support.waiting import eventually_blocking

pytestmark = pytest.mark.extended

COUNTS = ("messages", "messages_ready", "messages_unacknowledged", "consumers")


def counts(queue: dict) -> tuple:
    return tuple(map(queue.get, COUNTS))


def busy(channel, name: str, **options) -> None:
    """Declare a queue with three messages, of which a consumer holds one."""
    channel.queue_declare(name, **options)
    publish(channel, name, b"1", b"2", b"3")
    channel.basic_qos(prefetch_count=1)
    Inbox(channel, name, consumer_tag=f"on-{name}").bodies(1)


def test_each_broker_counts_the_busy_messages_of_every_queue(apis, connect):
    channel = connect()
    busy(channel, "jobs", durable=True)
    busy(channel, "mine", exclusive=True)

    for api in apis:
        process_events_until(
            channel, lambda api=api: [*map(counts, api.get("queues/@"))] == [(3, 2, 1, 1)] * 2
        )
        assert counts(api.get("queues/@/mine")) == (3, 2, 1, 1)
        found = api.get("queues/@/jobs")
        assert counts(found) == (3, 2, 1, 1)
        [consumer] = found["consumer_details"]
        assert consumer in api.get("consumers/@")
        assert (consumer["consumer_tag"], consumer["prefetch_count"]) == ("on-jobs", 1)
        assert consumer["channel_details"]["user"] == "root"
        columns = "message_stats.publish,message_stats.deliver_get"
        stats = {"publish": 3, "deliver_get": 1}
        assert api.get(f"queues/@?columns={columns}")[0] == {"message_stats": stats}
        assert api.get("overview")["queue_totals"]["messages_unacknowledged"] >= 2


@ours
def test_a_list_has_the_depth_of_unloaded_queues_and_loads_none(api, admin, cluster, monkeypatch):
    topics = [f"persistent://public/{api.host}/{name}" for name in ("audited", "empty", "jobs")]
    for name in ("audited", "empty", "jobs"):
        api.create(f"queues/@/{name}", {"durable": True})
    admin.subscriptions.create(topics[0], "audit")
    for name in ("audited", "jobs", "jobs"):
        body = {"routing_key": name, "payload": "", "payload_encoding": "string"}
        assert api("POST", "exchanges/@/amq.default/publish", body).status == 200

    def known() -> int:
        return sum(
            x in topics for node in cluster.nodes for x, _ in [*node.broker.inventory.unloaded()]
        )

    async def close_links_as_idle() -> None:
        router, namespace = cluster.nodes[0].broker.exchanges.router, f"public/{api.host}"
        for queue in (await router.topology(namespace)).queues.values():
            router.link(namespace, queue).close(AlreadyClosed("idle"))

    cluster.run(close_links_as_idle())
    for topic in topics:
        admin.topics.unload(topic)
    eventually_blocking(lambda: known() == len(topics))

    assert [one["messages"] for one in api.get("queues/@")] == [1, 0, 2]
    assert not any(node.broker.registry.get(one) for node in cluster.nodes for one in topics)

    async def nothing_known(_self, _prefix):
        return {}

    monkeypatch.setattr(queue_view.QueueView, "_rows", nothing_known)
    monkeypatch.setattr(queue_view, "MAX_LOADS", 2)
    found = [(one["state"], one.get("messages")) for one in api.get("queues/@")]
    assert found == [("running", 1), ("running", 0), ("down", None)]
    page = api.get("queues/@?page=1&name=jobs")
    assert ([one["messages"] for one in page["items"]], page["total_count"]) == ([2], 3)

    by_name = "queues/@?page=1&use_regex=true&name=.*"
    assert [one.get("messages") for one in api.get(by_name)["items"]] == [1, 0, 2]

    async def unreachable(*_):
        raise ConnectionFailed("the owner has died")

    monkeypatch.setattr(queue_view.QueueView, "one", unreachable)
    assert api("GET", by_name).status == 503
    assert api.get("overview")["queue_totals"] == {}


def test_lists_are_filtered_sorted_and_paged(api):
    for name in ("a-1", "a-2", "a-3", "b-1"):
        api.create(f"exchanges/@/{name}", {"type": "direct"})

    query = "use_regex=true&name=%5EA-&sort=name&sort_reverse=true&columns=name,type"
    assert api.get(f"exchanges/@?page=2&page_size=2&{query}") | {"total_count": 0} == {
        "filtered_count": 3,
        "item_count": 1,
        "items": [{"name": "a-1", "type": "direct"}],
        "page": 2,
        "page_count": 2,
        "page_size": 2,
        "total_count": 0,
    }
    assert api.get("exchanges/@?page=1&name=-1")["filtered_count"] == 2


def test_a_connection_at_another_broker_is_listed_and_closed(api, connect):
    channel = connect()
    process_events_until(channel, lambda: api.get("vhosts/@/connections"))
    [found] = api.get("vhosts/@/connections")
    assert (found["vhost"], found["user"], found["peer_host"]) == (api.host, "root", "127.0.0.1")

    assert api("DELETE", f"connections/{quote(found['name'])}").status == 204

    with pytest.raises(ConnectionClosedByBroker, match="320"):
        process_events_until(channel, lambda: False)


@ours
def test_health_checks_fail_when_their_subject_does(api, monkeypatch):
    checks = ["aliveness-test/@", "health/checks/alarms", "health/checks/virtual-hosts"]
    assert [api.get(one) for one in checks] == [{"status": "ok"}] * 3
    assert api.get("queues/@/aliveness-test")["message_stats"]["deliver_get"] == 1
    listeners = [f"port-listener/{api.port}", "port-listener/1"]
    listeners += ["protocol-listener/amqp", "protocol-listener/amqp,mqtt"]
    assert [api("GET", f"health/checks/{one}").status for one in listeners] == [200, 503, 200, 503]

    async def no_bookies(_self):
        return "too few writable bookies"

    monkeypatch.setattr(BrokerHealth, "storage_problem", no_bookies)
    assert api("DELETE", "queues/@/aliveness-test").status == 204
    api.create("queues/@/aliveness-test", {"durable": True, "arguments": {"x-max-length": 0}})

    assert [api("GET", one).body["status"] for one in checks] == ["failed", "failed", "ok"]
