"""The topics `%DLQ%GROUP` and `%RETRY%GROUP`."""

import pytest

from broker.protocols.rocketmq import dead_letter_queues
from magnetar.dead_letter import default_dead_letter_topic
from magnetar.topic import TopicName
from tests.broker.protocols.rocketmq.raw import HOUR_MS, Refused, bodies


@pytest.fixture(autouse=True)
def no_cache(monkeypatch):
    monkeypatch.setattr(dead_letter_queues, "REFRESH_S", 0)


async def fail(raw, topic: str, group: str, body: bytes) -> None:
    """Dead-letter a message, and wait until a consumer gets it under the topic's own name."""
    await raw.send(topic, body)
    await raw.give_up((await raw.take(topic, 1, group))[0], group)
    dead = TopicName.parse(default_dead_letter_topic(topic, group)).local
    assert bodies(await raw.take(dead, 1, "by-name")) == [body]


@pytest.mark.extended
async def test_it_has_the_dead_letters_of_all_topics_of_its_group_only(raw, at_owner, sdk):
    long = "l" * 250
    await sdk.admin.policies.set(
        {"rocketmq_group_start": "repair:latest"}, namespace="public/default"
    )
    await fail(raw, "t", "eu-g", b"foreign")
    for topic in ("u", "t-us", long):
        await fail(raw, topic, "g", topic.encode())

    letters = await raw.take("%DLQ%g", 3, "repair")

    assert sorted(bodies(letters)) == [long.encode(), b"t-us", b"u"]
    for one in letters:
        source = one.system_properties.dead_letter_queue.topic
        assert (one.topic.name, source) == ("%DLQ%g", one.body.decode())
    assert not await raw.receive("%DLQ%g", "repair")
    assert bodies(await raw.take("%DLQ%eu-g", 1, "repair")) == [b"foreign"]
    await at_owner.change(letters[0], HOUR_MS, "repair")
    await at_owner.ack(*letters, group="repair")
    for topic in ("u-g-dead", "t-us-g-dead"):
        assert not (await sdk.admin.subscriptions.stats(topic, "repair")).backlog_messages


@pytest.mark.extended
async def test_a_dead_letter_that_fails_again_belongs_to_the_second_group(raw):
    await fail(raw, "t", "g", b"a")
    [first] = await raw.take("%DLQ%g", 1, "repair", auto_renew=True, attempt_id="1")
    [again] = await raw.take("%DLQ%g", 1, "repair", auto_renew=True, attempt_id="1")

    await raw.give_up(again, "repair")
    await raw.take("t-g-dead-repair-dead", 1, "by-name")

    assert bodies([first, *await raw.take("%DLQ%repair")]) == [b"a", b"a"]


@pytest.mark.extended
async def test_a_filter_counts_in_a_topic_that_its_consumer_has_not_read_yet(raw, at_owner):
    async def add(topic: str, *texts: str) -> None:
        await raw.send_all([raw.message(topic, one.encode(), tag=one[0]) for one in texts])

    await add("u", "source")
    await add("u-g-dead", "n1")
    assert bodies(await at_owner.take("%DLQ%g", 1, "repair", tags="n")) == [b"n1"]
    await add("t-g-dead", "n2", "o1")

    assert bodies(await raw.take("%DLQ%g", 1, "repair", tags="o")) == [b"o1"]
    assert bodies(await at_owner.receive("%DLQ%g", "repair", tags="n", wait_ms=5_000)) == [b"n2"]


async def test_a_consumer_is_told_that_there_is_nothing_to_wait_for(raw, sdk):
    with pytest.raises(Refused, match=r"TOPIC_NOT_FOUND.*first dead letter"):
        await raw.receive("%DLQ%typo")
    for call in (raw.route("%RETRY%g"), raw.receive("%RETRY%g"), raw.send("%RETRY%g", b"a")):
        with pytest.raises(Refused, match=r"ILLEGAL_TOPIC.*no retry topic"):
            await call

    assert len((await sdk.admin.topics.list("public/default")).topics) == 1
    await sdk.admin.policies.set({"auto_create_topics": False}, namespace="public/default")
    assert await raw.route("%DLQ%g")
