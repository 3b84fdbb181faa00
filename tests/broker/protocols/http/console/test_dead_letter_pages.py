"""The pages that lead to dead letters, and their reasons."""

import pytest

from broker.protocols.http.console.page import url
from broker.protocols.http.console.pages.reason_groups import grouped
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, namespace_of
from tests.programs import needs

pytestmark = [needs("chromedriver"), pytest.mark.extended]


async def test_a_topic_leads_to_the_dead_letters_of_a_deleted_subscription(
    world: World, user: User
) -> None:
    topic, admin = await world.topic(partitions=2), world.client.admin
    await admin.subscriptions.create((await admin.topics.create(f"{topic}-eu")).name, "billing")
    await world.fail(f"{topic}-eu", "of another topic")
    dead = await world.fail(topic, "first line\nsecond line", "other")
    await admin.subscriptions.delete(topic, "billing")

    await user.sign_in(world, "root", "dead-letters", topic=topic)
    await user.sees("orders-billing-dead")
    assert "orders-eu" not in await user.browser.text()
    await user.follow(dead.removeprefix("persistent://"))
    await user.sees("2 dead letters")
    assert (await user.browser.text()).count("first line\nsecond line") == 2


@pytest.mark.parametrize("exchange", ["amq.fanout", "outer"])
async def test_a_queue_and_the_menu_lead_to_the_queue_with_its_dead_letters(
    world: World, user: User, exchange: str
) -> None:
    namespace, admin = namespace_of(await world.topic()), world.client.admin
    alternate = {"alternate-exchange": "amq.fanout"}
    await admin.exchanges.create("outer", "direct", arguments=alternate, namespace=namespace)
    await admin.queues.create("failed", namespace=namespace)
    await admin.exchanges.bind("amq.fanout", "failed", "", namespace=namespace)
    rules = {"x-dead-letter-exchange": exchange, "x-max-length": 1}
    await admin.queues.create("jobs", arguments=rules, namespace=namespace)
    await world.publish(f"{namespace}/jobs", "dropped", "kept")

    await user.sign_in(world, "root")
    for page in (url("dead-letters", topic=f"{namespace}/jobs"), url("dead-letter-topics")):
        await user.browser.open(world.consoles[0] + page)
        await user.sees("failed", "//tr[td[. = '1'] and contains(., 'jobs')]")
        assert "There are no dead letters" not in await user.browser.text()
    await user.follow("failed")
    await user.sees("Queue failed")


@pytest.mark.parametrize(
    "shape",
    [
        "HTTP {} for order {}",
        "HTTP/1.1 {} for order {}",
        "{} Client Error for order {}",
        "status_code={} in order {}",
        "[Errno {}] order {}",
    ],
)
def test_reasons_with_different_error_codes_stay_apart(shape: str) -> None:
    reasons = [shape.format(code, order) for code in (404, 500) for order in (417, 418)]

    assert [one.text for one in grouped(reasons)] == [shape.format(x, "…") for x in (404, 500)]
