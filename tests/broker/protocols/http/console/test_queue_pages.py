"""The pages of queues and exchanges in a browser, with pika as the client."""

import pytest

from broker.protocols.http.console.page import url
from broker.service.administration.queues.local import FiguresReport, LocalQueues
from magnetar.admin.exchange_values import BindingInfo
from tests.broker.protocols.http.console.protocol_clients import channel_of
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of
from tests.programs import needs
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended
browser = needs("chromedriver")
DIALOG = "//dialog[@open]"
HOSTILE = " <b>a&b</b>/?#%\u202e"
MARKUP = (
    "return document.querySelectorAll('main b:not(.findings *, .banner *, figcaption *), main i')"
    ".length"
)


async def choose(user: User, name: str, text: str) -> None:
    await user.browser.click(f'//select[@name="{name}"]/option[normalize-space() = "{text}"]')


@browser
async def test_a_queue_is_created_watched_purged_and_deleted(all_ports: World, user: User) -> None:
    space, queues = namespace_of(topic := await all_ports.topic()), all_ports.client.admin.queues
    await user.sign_in(all_ports, tenant_of(topic))
    await user.follow("Queues", "//header")
    await user.sees("There are no queues.")
    await user.enter("Queue name", "jobs")
    await user.enter("Max length", "100")
    await user.enter("Dead-letter exchange", "failed")
    await user.press("Create queue")
    await user.sees("Created the queue jobs.")
    await user.sees("its dead-letter exchange 'failed' does not exist")
    await user.enter("Exchange", "amq.topic")
    await user.enter("Binding key", "job.*")
    await user.press("Bind")
    await user.sees("Bound jobs to amq.topic.")
    await user.enter("Payload", "by hand")
    await user.press("Publish")
    await user.sees("Published the message to 1 queue: jobs")
    async with channel_of(all_ports, space) as channel:
        assert (await channel.basic_get("jobs", auto_ack=True))[2] == b"by hand"
        await channel.send("job.new", 5, "amq.topic")
        await channel.hold("jobs", 2, "<i>worker</i>")
        await user.follow("Queues", "//header")
        await user.sees(f"jobs {space} 3 2 1")
        await user.follow("jobs")
        await user.sees("active prefetch full 2 2")
        await user.sees("max-length=100 from its argument")
        assert await user.browser.run(MARKUP) == 0
        (consumer,) = (await queues.get("jobs", namespace=space)).attached
        assert await user.browser.find(
            f'//a[@href="{url("connection", name=consumer.connection)}"]'
        )
        await user.press("Purge")
        await user.sees("This deletes 3 ready messages. Consumers keep the 2", DIALOG)
        await user.press("Purge", DIALOG)
        await user.sees("Deleted 3 messages.")
        await user.press("Unbind")
        await user.press("Unbind", DIALOG)
        await user.sees("The queue has no bindings.")
        await channel.send("job.new", 1, "amq.topic")
        assert (await channel.queue_declare("jobs", passive=True)).method.message_count == 0
        await user.press("Delete queue")
        await user.sees("2 messages and 0 bindings, and cancels 1 consumer", DIALOG)
        await user.press("Delete queue", DIALOG)
        await user.sees("Deleted the queue jobs. This discarded 2 messages.")
    assert await queues.list(namespace=space) == ()


@browser
async def test_unroutable_messages_lead_to_the_wrong_binding(all_ports: World, user: User) -> None:
    space, admin = namespace_of(topic := await all_ports.topic()), all_ports.client.admin
    await admin.queues.create("billing", namespace=space)
    await user.sign_in(all_ports, tenant_of(topic))
    await user.follow("Exchanges", "//header")
    await user.press("Open its exchanges")
    await user.enter("Name", "events")
    await user.press("Create exchange")
    await user.sees("Created the exchange events.")
    await user.enter("Destination", "billing")
    await user.enter("Binding key", "order.*")
    await user.press("Bind")
    await user.sees("Bound billing to events.")
    async with channel_of(all_ports, space) as channel:
        await channel.send("order.paid", 3, "events")
        await user.follow("Overview", "//header")
        await user.sees("3 messages dropped, and no publisher was told")
        await user.follow("Open the exchange")
        await user.follow("order.paid")
        await user.sees("It reaches no queue. The bindings that were tried")
        await user.sees("order.* no wildcards in a direct exchange")
        await user.press("Publish")
        await user.sees("The message reached no queue")
        await user.enter("Destination", "billing")
        await user.enter("Binding key", "order.paid")
        await user.press("Bind")
        await user.sees("order.paid now routed")
        await user.enter("Message's routing key", "order.paid")
        await user.enter("Message headers", '{"by": "hand"}')
        await user.press("Publish")
        await user.sees("Published the message to 1 queue: billing")
        assert (await channel.basic_get("billing", auto_ack=True))[1].headers == {"by": "hand"}
    await user.press("Unbind", '//tr[contains(., "order.*")]')
    await user.press("Unbind", DIALOG)
    await user.sees("Unbound billing from events.")
    left = await admin.exchanges.bindings(namespace=space)
    assert left == (BindingInfo("events", "billing", "order.paid"),)
    await user.press("Delete exchange")
    await user.sees("This deletes its 1 binding", DIALOG)
    await user.press("Delete exchange", DIALOG)
    await user.sees("Deleted the exchange events.")
    assert "events" not in [one.name for one in await admin.exchanges.list(namespace=space)]


@browser
async def test_a_policy_is_set_after_a_question_and_deleted(all_ports: World, user: User) -> None:
    space, queues = namespace_of(await all_ports.topic()), all_ports.client.admin.queues
    async with channel_of(all_ports, space) as channel:
        for name in ("jobs-1", "jobs-2", "other"):
            await channel.queue_declare(name, durable=True)
        await channel.send("jobs-1", 3)
    await user.sign_in(all_ports, "root", "queues", namespace=space)
    await user.follow("Queue policies")
    await user.enter("Name", "short")
    await user.enter("Pattern", "^jobs")
    await choose(user, "operator", "operator policy")
    await user.enter("Definition", '{"max-length": 1}')
    await user.press("Set policy")
    await user.sees("It applies to 2 queues at once. Messages or queues beyond its max-len", DIALOG)
    assert await queues.policies(namespace=space) == ()
    await user.press("Set policy", DIALOG)
    await user.sees("short operator ^jobs queues max-length=1 0 2")
    await user.browser.open(all_ports.consoles[0] + url("queue", namespace=space, name="jobs-1"))
    await user.sees("max-length=1 from the operator policy short")
    await user.sees("is full (max-length 1), because it has no consumer")
    await user.follow("short")
    await user.press("Delete")
    await user.press("Delete policy", DIALOG)
    await user.sees("Deleted the policy short.")
    assert await queues.policies(namespace=space) == ()


async def test_any_name_works_and_stays_text(all_ports: World) -> None:
    space = namespace_of(topic := await all_ports.topic())
    async with channel_of(all_ports, space) as channel:
        await channel.exchange_declare(HOSTILE, "headers", auto_delete=True)
        await channel.queue_declare(HOSTILE, exclusive=True)
        await channel.queue_declare(name := f"{HOSTILE}\n", durable=True)
        await channel.queue_bind(name, HOSTILE, "<i>\n", {"<i>": b"\xff"})
        await channel.send("<i>", 1, HOSTILE)
        await channel.send(name)
        async with all_ports.visitor(tenant_of(topic)) as visitor:
            pages = [await visitor.get(one) for one in ("queues", "exchanges", "")]
            for page, query in [
                ("exchanges", {"exchange": HOSTILE, "key": "<i>"}),
                ("queue", {"name": HOSTILE}),
                ("queue", {"name": name}),
                ("exchange", {"name": HOSTILE}),
            ]:
                pages.append(await visitor.get(page, namespace=space, **query))
            pages.append(question := await visitor.submit(pages[-1], "unbind"))
            assert "The exchange is deleted with its last binding." in question.text
            pages.append(await visitor.confirm(question))
    for page in pages:
        assert page.status == 200, page.text
        assert "a&b" in page.text and "<b>a" not in page.html and "i" not in page.tags, page.url
    assert await all_ports.client.admin.exchanges.bindings(namespace=space) == ()


async def test_the_page_of_a_topic_speaks_of_its_queue(world: World) -> None:
    space = namespace_of(topic := await world.topic())
    delay = {"x-message-ttl": 3_600_000, "x-dead-letter-exchange": "amq.direct"}
    async with world.visitor(tenant_of(topic)) as visitor:
        for name, arguments, text in [("jobs", {}, "no consumer"), ("later", delay, "never had")]:
            await world.client.admin.queues.create(name, arguments=arguments, namespace=space)
            await world.client.publish("", name, b"job", namespace=space)
            page = await visitor.get("topic", topic=f"{space}/{name}")
            assert f"queue '{name}' of {space} has {text}" in page.text
            assert page.text.count(f"of {space}") == 1


async def test_figures_that_no_broker_has_are_not_shown_as_zero(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nothing(*_: object) -> FiguresReport:
        return FiguresReport([], True)

    await world.client.admin.queues.create("jobs")
    monkeypatch.setattr(LocalQueues, "figures", nothing)
    async with world.visitor("root") as visitor:
        assert "jobs public/default figures unknown" in (await visitor.get("queues")).text


async def test_lists_are_paged_load_no_topic_and_hide_other_tenants(world: World) -> None:
    own, other, admin = await world.topic(), await world.topic(), world.client.admin
    space = namespace_of(own)
    await admin.exchanges.create("secret", namespace=namespace_of(other))
    await admin.queues.create("secret", namespace=namespace_of(other))
    await world.client.publish(
        "secret", "secret", b"", mandatory=False, namespace=namespace_of(other)
    )
    await admin.queues.create("jobs", namespace=space)
    await world.client.publish("", "jobs", b"job", namespace=space)
    for number in range(25):
        await admin.exchanges.bind("amq.direct", "jobs", f"key-{number:02}", namespace=space)
    await admin.permissions.grant("writer", ["produce"], namespace=space)

    def loaded() -> list[str]:
        names = (one.name for node in world.nodes for one in node.broker.registry.all())
        return [one for one in names if space in one]

    for node in world.nodes:
        node.broker.exchanges.router.close()
    for name in loaded():
        await admin.topics.unload(name)
    await eventually(loaded, [])
    async with world.visitor(tenant_of(own)) as visitor, world.visitor("writer") as writer:
        pages = [await visitor.until(f"jobs {space} 1 0 0", "queues")]
        pages.append(await visitor.until("queue 'jobs' of", ""))
        pages.append(await visitor.until(f"amq.direct {space} direct 25", "exchanges"))
        pages.append(await visitor.get("queue-policies", namespace=space))
        assert not any("secret" in one.html or tenant_of(other) in one.html for one in pages)
        first = await visitor.get("exchanges", namespace=space)
        assert "1–20 of 25" in first.text and "key-24" not in first.text
        found = await visitor.get("exchanges", namespace=space, **{"bindings-filter": "y-24"})
        assert "key-24" in found.text and "key-00" not in found.text
        tried = await visitor.get("exchange", namespace=space, name="amq.direct", key="key-24x")
        assert tried.text.index("amq.direct key-24") < tried.text.index("amq.direct key-20")
        page = await writer.get("exchange", namespace=space, name="amq.direct")
        assert "Publish" in page.text and "Unbind" not in page.text
        names = {
            "namespace": space,
            "name": "jobs",
            "exchange": "amq.direct",
            "destination": "jobs",
        }
        for action in ("purge-queue", "delete-queue", "bind", "unbind", "set-queue-policy"):
            refused = await writer.post(url(action, **names), page.form("sign-out")[1])
            assert refused.status == 403, action
    assert loaded() == []
