"""Logins and permissions of RabbitMQ's clients."""

import asyncio
import ssl
import time

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from broker.cluster.catalog.topic_deletion import TopicDeletion
from broker.protocols.amqp.methods import Method
from magnetar.errors import ConsumerBusy
from tests.broker.access.conftest import made
from tests.broker.access.guarded import QUICK, access, client, prepare
from tests.broker.protocols.amqp.logins import as_role, token
from tests.broker.protocols.amqp.raw import Closed, connected
from tests.certificates import Authority
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

__all__ = ["made"]


@pytest.fixture
async def nodes(made):
    """Two brokers, where `app` may produce and `worker` may consume."""
    options = {"access": access(limits=QUICK), "amqp_port": 0}
    async with made.broker("b1", **options) as first:
        await prepare(first)
        async with client(first, "boss") as boss, as_role(first, "boss") as raw:
            await boss.admin.permissions.grant("worker", ["consume"], namespace="shop/sales")
            await raw.declare("q")
        async with made.broker("b2", **options) as second:
            yield first, second


async def test_a_login_needs_credentials_and_an_existing_namespace(nodes):
    for password, host, code in [("guest", "/", "403"), (token("app"), "shop/none", "530")]:
        with pytest.raises(Closed, match=code):
            async with connected(nodes[0].amqp_address, "app", password, host):
                pass


async def test_a_queue_gets_the_unread_messages_of_its_topic(nodes):
    topic = "shop/sales/audit"
    async with (
        client(nodes[0], "boss") as boss,
        as_role(nodes[1], "app") as app,
        as_role(nodes[1], "worker") as worker,
    ):
        async with boss.create_producer(topic) as producer:
            for body in (b"a", b"b", b"c"):
                await producer.send(body)
        await boss.admin.topics.unload(topic)
        with pytest.raises(Closed, match="403"):
            await app.declare("audit", max_length=1)
        assert not await boss.admin.subscriptions.list(topic)

        await app.open_channel()
        await app.declare("audit")
        await app.declare("new")
        assert (await worker.get("audit")).body == b"a"
        await eventually(lambda: _backlog(boss, topic), 2)
        await worker.delete("audit")
        await boss.admin.topics.unload(topic)
        await worker.declare("audit")

        assert await worker.drained("audit") == [b"b", b"c"]


async def test_a_producer_declares_a_queue_over_a_topic_only_if_that_harms_nobody(nodes):
    async with client(nodes[0], "boss") as boss, as_role(nodes[1], "app") as app:
        for name in ("empty", "unread", "subscribed", "retained", "capped", "prepared"):
            async with boss.create_producer(f"shop/sales/{name}") as producer:
                if name != "empty":
                    await producer.send(b"of another client")
        await boss.admin.subscriptions.create("shop/sales/subscribed", "other")
        await boss.admin.subscriptions.create("shop/sales/prepared", "queue")
        await boss.admin.policies.set({"retention_minutes": 5}, topic="shop/sales/retained")
        await boss.admin.topics.unload("shop/sales/retained")
        policy = {"name": "cap", "pattern": "capped", "definition": {"max-length": 0}}
        await boss.admin.exchanges.import_definitions(
            {"policies": [policy | {"vhost": "shop/sales"}]}
        )

        for name, options in [
            ("subscribed", {}),
            ("retained", {}),
            ("capped", {}),
            ("unread", {"message_ttl": 1}),
            ("unread", {"auto_delete": True}),
            ("empty", {"expires": 1}),
        ]:
            with pytest.raises(Closed, match="403"):
                await app.declare(name, **options)
            await app.open_channel()
        for name in ("empty", "unread", "prepared"):
            await app.declare(name)
        assert await app.count("unread") == 1


async def _backlog(sdk, topic: str) -> int:
    return (await sdk.admin.subscriptions.stats(topic, "queue")).backlog_messages


async def test_each_role_does_only_its_part_at_any_broker(nodes):
    async with (
        as_role(nodes[1], "app") as app,
        as_role(nodes[1], "worker") as worker,
        as_role(nodes[0], "other") as other,
    ):
        await app.exchange("x")
        await worker.bind("q", "x")
        await app.publish("", b"a", exchange="x")
        for raw, call in [
            (app, lambda: app.get("q")),
            (app, lambda: app.consume("q")),
            (app, lambda: app.delete("q")),
            (app, lambda: app.bind("q", "x", "k")),
            (app, lambda: app.call(Method.QUEUE_PURGE, 0, "q", False)),
            (app, lambda: app.call(Method.EXCHANGE_DELETE, 0, "x", False, False)),
            (worker, lambda: worker.call(Method.EXCHANGE_DELETE, 0, "x", False, False)),
            (worker, lambda: worker.publish("q", b"b")),
            (worker, lambda: worker.publish("", b"b", exchange="x")),
            (worker, lambda: worker.declare("r", dead_letter_exchange="x")),
            (other, lambda: other.declare("r")),
            (other, lambda: other.count("q")),
            (other, lambda: other.exchange("y")),
            (other, lambda: other.consume("amq.rabbitmq.reply-to", no_ack=True)),
        ]:
            with pytest.raises(Closed, match="403"):
                await call()
            await raw.open_channel()

        assert await worker.drained("q") == [b"a"]
        await app.consume("amq.rabbitmq.reply-to", no_ack=True)


async def test_a_grant_for_one_queue_does_not_reach_another_by_a_header(nodes):
    async with client(nodes[0], "boss") as boss:
        await boss.admin.permissions.grant("one", ["produce"], topic="shop/sales/own")
    async with as_role(nodes[0], "one") as raw:
        await raw.publish(await raw.declare("own"), b"a")

        with pytest.raises(Closed, match="403"):
            await raw.publish("own", b"b", headers={"BCC": ["q"]})


async def test_a_direct_reply_needs_the_permission_to_produce(nodes):
    async with (
        client(nodes[0], "boss") as boss,
        as_role(nodes[0], "app") as app,
        as_role(nodes[0], "worker") as worker,
    ):
        await app.consume("amq.rabbitmq.reply-to", no_ack=True)
        queues = await boss.admin.queues.list(namespace="shop/sales")
        [name] = [one.name for one in queues if one.name != "q"]
        with pytest.raises(Closed, match="403"):
            await worker.publish(name, b"forged")

        replies = "shop/sales/amq.rabbitmq.reply-to"
        await boss.admin.permissions.grant("server", ["produce"], topic=replies)
        async with as_role(nodes[0], "server") as server:
            await server.publish(name, b"real")
        assert await app.bodies() == [b"real"]


@pytest.mark.parametrize("how", ["deleted", "auto-deleted", "interrupted"])
async def test_grants_and_limits_outlive_a_queue_but_not_its_topic(nodes, how, monkeypatch):
    topic, limits = "shop/sales/jobs", {"publish_rate_messages": 500}
    complete = TopicDeletion.complete

    async def resume(self, name, _mine):
        await self.finish(name)

    async def is_listed():
        return "jobs" in str(await root.admin.topics.list("shop/sales"))

    async with client(nodes[0], "root") as root, as_role(nodes[1], "worker") as worker:
        await worker.declare("jobs", auto_delete=how == "auto-deleted")
        await root.admin.policies.set(limits, topic=topic)
        await root.admin.permissions.grant("one", ["produce", "consume"], topic=topic)
        assert await is_listed()
        if how == "interrupted":
            monkeypatch.setattr(TopicDeletion, "complete", resume)
        if how == "auto-deleted":
            await worker.call(Method.BASIC_CANCEL, await worker.consume("jobs"), False)
        else:
            await worker.delete("jobs")
        await eventually(is_listed, False)
        monkeypatch.setattr(TopicDeletion, "complete", complete)

        async with as_role(nodes[0], "one") as one:
            await one.publish(await one.declare("jobs"), b"a")
        assert await root.admin.policies.get(topic=topic) == limits

        await root.admin.topics.delete(topic, force=True)
        await worker.declare("jobs")
        assert not await root.admin.policies.get(topic=topic)
        grants = await root.admin.permissions.list(namespace="shop/sales")
        assert "one" not in [one.role for one in grants]


async def test_the_other_policies_of_a_queue_end_with_it(nodes):
    async with client(nodes[0], "boss") as boss, as_role(nodes[1], "worker") as worker:
        await boss.admin.policies.set({"retention_minutes": 5}, topic="shop/sales/q")
        await worker.delete("q")
        await worker.declare("q")

        assert not await boss.admin.policies.get(topic="shop/sales/q")


async def test_a_consumer_ends_with_its_permission(nodes):
    async with as_role(nodes[1], "worker") as worker, client(nodes[0], "boss") as boss:
        await worker.consume("q")
        await boss.admin.permissions.revoke("worker", namespace="shop/sales")

        with pytest.raises(Closed, match="403"):
            await worker.response()


async def test_a_connection_ends_with_its_token_unless_that_is_renewed(nodes):
    ends_s = time.time() + 3
    async with as_role(nodes[0], "app", exp=ends_s) as renewed:
        await renewed.call(Method.CONNECTION_UPDATE_SECRET, token("app").encode(), "")
        async with as_role(nodes[0], "app", exp=ends_s) as expiring:
            with pytest.raises(Closed, match="320"):
                await expiring.response()

        await renewed.publish("q", b"a")


async def test_a_client_certificate_logs_in_over_tls(made, tmp_path):
    authority = Authority(tmp_path)

    def round_trip(address, role):
        files = authority.issue(role)
        context = ssl.create_default_context(cafile=authority.path)
        context.load_cert_chain(files.certificate, files.key)
        parameters = pika.URLParameters(f"amqps://{address}")
        parameters.ssl_options = pika.SSLOptions(context, parameters.host)
        parameters.credentials = pika.credentials.ExternalCredentials()
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("q", durable=True)
            channel.basic_publish("", "q", b"a")
            return channel.basic_get("q", auto_ack=True)[2]

    options = {"access": access(certificate_role="cn"), "tls": authority.issue("b", mutual=True)}
    async with made.broker("b1", amqp_port=0, **options) as node:
        assert await asyncio.to_thread(round_trip, node.amqp_address, "root") == b"a"
        with pytest.raises(ChannelClosedByBroker, match="403"):
            await asyncio.to_thread(round_trip, node.amqp_address, "other")


async def test_a_puller_that_an_exclusive_queue_has_refused_closes_without_an_error(nodes):
    async with client(nodes[0], "boss") as boss, as_role(nodes[0], "worker") as worker:
        await worker.declare("private", exclusive=True)
        topic = (await boss.admin.queues.get("private", namespace="shop/sales")).queue.topic
        async with boss.create_puller(topic, "queue") as puller:
            with pytest.raises(ConsumerBusy):
                await puller.pull()
