"""`App.running` with chosen handlers in a namespace of the test's own."""

import asyncio
import re

import pytest

from magnetar import App, Client, DeadLetterPolicy, Output
from magnetar.errors import InvalidArgument
from magnetar.testing import wait_until_drained
from tests.client.worker.conftest import read_all


@pytest.fixture
def namespace(topic):
    return topic.rpartition("/")[0]


@pytest.mark.extended
@pytest.mark.parametrize("exactly_once", [False, True])
def test_nothing_reaches_the_default_namespace(url, client, namespace, exactly_once):
    app = App()
    elsewhere = f"{namespace}-other"
    client.admin.namespaces.create(elsewhere, {"retention_minutes": -1, "retention_bytes": -1})

    @app.on_start
    async def create():
        await app.client.admin.topics.create("orders", partitions=2)

    @app.function("orders", "sums", output="sums", exactly_once=exactly_once)
    def totals(order: bytes):
        yield from (order, Output(order, topic="copies"), Output(order, topic=f"{elsewhere}/t"))

    @app.on(re.compile("ord.*"), "audit", dead_letter_policy=DeadLetterPolicy(1, "refused"))
    async def forward(order: bytes):
        await (await app.client.create_producer("sent")).send(order)
        raise ValueError

    @app.on("mails", "mail")
    def mail(order: bytes): ...

    async def run():
        async with app.running(url, namespace=namespace, only=["totals", "audit"]) as own:
            await (await own.create_producer("orders")).send(b"1")
            for subscription in ("sums", "audit"):
                await wait_until_drained(own, "orders", subscription)

    asyncio.run(run())

    for name in ("orders", "sums", "copies", "sent", "refused"):
        assert [one.data for one in read_all(client, f"{namespace}/{name}")] == [b"1"], name
    assert len(read_all(client, f"{elsewhere}/t")) == 1
    assert not client.admin.topics.list("public/default").topics
    assert "mails" not in str(client.admin.topics.list(namespace).topics)


def test_a_request_and_its_reply_use_the_namespace(url, client, topic):
    app, tenant = App(), topic.split("/")[1]
    app.on("jobs", "s")(lambda _: None)
    client.admin.tenants.create(tenant)
    client.admin.namespaces.create(f"{tenant}/test")

    async def run():
        async with Client(url) as server, app.running(url, namespace=f"{tenant}/test") as own:

            @server.reply(f"{tenant}/test/prices")
            async def price(request):
                return b"2.49"

            await server.start_listeners()
            return (await own.request("prices", b"")).data

    assert asyncio.run(run()) == b"2.49"


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"only": ["total"]}, "no handler or subscription 'total'; use any of: <lambda>, totals"),
        ({"only": "totals"}, "must be a list"),
        ({"only": []}, "must be a list"),
        ({"namespace": "test"}, "write tenant/namespace"),
        ({"namespace": "a b/c"}, "invalid tenant"),
    ],
)
async def test_a_wrong_choice_is_refused(options, problem):
    app = App()
    app.on("orders", "totals")(lambda _: None)

    with pytest.raises(InvalidArgument, match=problem):
        async with app.running("magnetar://127.0.0.1:1", **options):
            pass
