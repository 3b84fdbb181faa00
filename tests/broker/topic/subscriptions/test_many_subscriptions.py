"""A topic with many subscriptions does work only for those that have a consumer."""

import pytest

from broker.api.requests import OpenConsumer
from broker.topic.dispatch.dispatcher import Dispatcher
from broker.topic.subscriptions.by_name import Subscriptions
from tests.broker.world import TOPIC, Publisher, Subscriber, settle, world


async def test_a_publish_wakes_only_subscriptions_with_consumers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with world() as made:
        node = await made.broker()
        topic = await node.topic()
        for number in range(20):
            await topic.subscribing.create(OpenConsumer(TOPIC, f"idle-{number}"))
        left = await Subscriber.open(node, "left")
        left.session.close()
        one = await Subscriber.open(node, "one")
        publisher = await Publisher.open(node)
        await settle()
        woken: list[Dispatcher] = []
        dispatch = Dispatcher.dispatch
        monkeypatch.setattr(
            Dispatcher, "dispatch", lambda self: (woken.append(self), dispatch(self))[1]
        )

        await publisher.publish(b"a")

        assert await one.receive(1) == [b"a"]
        assert set(woken) == {topic.state.subscriptions["one"].dispatcher}
        again = await Subscriber.open(node, "left")
        assert await again.receive(1) == [b"a"]


def test_the_members_of_a_group_are_known_by_its_name() -> None:
    made = Subscriptions[int]()
    for number, name in enumerate(["a", "g\x1f2", "g\x1f1", "h\x1f1"]):
        made[name] = number
    made["g\x1f1"] = 7

    assert made.members_of("g") == ["g\x1f1", "g\x1f2"]
    assert [name for name in ("a", "g", "h", "g\x1f1", "b") if made.shown(name)] == ["a", "g", "h"]
    assert (made.pop("g\x1f1"), made.pop("g\x1f1")) == (7, None)
    del made["g\x1f2"]
    assert (made.members_of("g"), made.shown("g"), sorted(made)) == ([], False, ["a", "h\x1f1"])
