"""Following the log (M25) and collecting acknowledgements (M26) change nothing but the cost.

Each scenario runs twice, once with a pass for every entry, and must end the same way.
"""

import asyncio
from dataclasses import replace
from random import Random

import pytest

from broker.api.requests import EntryIds, InitialPosition, SubscriptionKind
from broker.selector import parse_filter
from broker.settings import BrokerLimits
from broker.topic.dispatch.following import Following
from broker.topic.subscriptions import write_timer
from broker.topic.subscriptions.acknowledging import Acknowledging
from broker.topic.subscriptions.collected import MAX_COLLECTED
from broker.topic.subscriptions.subscription_report import snapshot_of
from magnetar.errors import ConnectionFailed
from tests.broker.features.transactions.conftest import Transaction
from tests.broker.world import Publisher, Subscriber, payloads_of, position_of, settle, world
from tests.support.waiting import eventually

EXCLUSIVE, SHARED, FAILOVER = (
    SubscriptionKind.EXCLUSIVE,
    SubscriptionKind.SHARED,
    SubscriptionKind.FAILOVER,
)
TURNS = 40


@pytest.fixture
def no_timers(monkeypatch):
    monkeypatch.setattr(write_timer, "INTERVAL_S", 1e12)
    monkeypatch.setattr(write_timer, "COLLECT_S", 1e12)


class Scene:
    """A subscription, whose consumers acknowledge without awaiting that."""

    def __init__(self, made, node, kind) -> None:
        self.made, self.node, self.kind = made, node, kind
        self.consumers: list[Subscriber] = []
        self.notes: list = []
        self.results: list = []
        self._published = self._acknowledged = 0

    async def open(self) -> None:
        await self.join()
        self.publisher = await Publisher.open(self.node)
        self.topic = await self.node.topic()
        self.subscription = self.topic.subscription_named("s")

    async def join(self, **options) -> None:
        name = f"c{len(self.consumers)}"
        self.consumer = await Subscriber.open(
            self.node, kind=self.kind, consumer_name=name, **options
        )
        self.consumers.append(self.consumer)
        self.session = self.consumer.session
        self._acknowledged = 0

    async def publish(self, *sizes: int, **columns) -> None:
        for size in sizes:
            first, self._published = self._published, self._published + size
            expected = len(self.publisher.receipts) + 1
            payloads = [b"%d" % number for number in range(first, self._published)]
            self.publisher.session.publish(self.publisher.batch(*payloads, **columns))
            while len(self.publisher.receipts) < expected:
                await asyncio.sleep(0)
            await settle(TURNS)

    def acknowledge(self, *deliveries) -> None:
        for one in deliveries:
            ids = EntryIds(one.ledger_id, [one.entry_id])
            self.session.acknowledge(ids, None, self.results.append, is_awaited=False)

    async def traffic(self) -> None:
        """Publish, and acknowledge all that the consumer has got since, except the last entry."""
        await self.publish(1, 3, 1, 1)
        self.acknowledge(*self.consumer.deliveries[self._acknowledged : -1])
        self._acknowledged = len(self.consumer.deliveries)

    def follow(self, **policies) -> None:
        self.topic.follow(replace(self.topic.policies, **policies), self.topic.log.managed.policy)

    def note_state(self) -> None:
        subscription = self.subscription
        stats = snapshot_of(subscription)
        counts = subscription.view.counts()
        self.notes += [
            replace(stats, blocked=[one.reason for one in stats.blocked]),
            (counts.in_flight_entries, subscription.view.masks_in_flight()),
            (subscription.view.sent_end, subscription.backlog.lag_totals),
            (subscription.traffic.messages, self.topic.meters.outgoing.messages),
            sum(self.topic.meters.end_to_end_seconds.counts),
        ]

    async def outcome(self) -> list:
        self.note_state()
        await self.made.stop(self.node)
        for consumer in self.consumers:
            got = [(payloads_of(x), x.redelivery_count, x.epoch) for x in consumer.deliveries]
            self.notes += [got, [*map(type, consumer.events)], [*map(type, consumer.ended)]]
        stored = (await (await self.made.broker("b2")).topic()).subscription_named("s")
        cursor = stored and (stored.cursor.floor, stored.cursor.chunks(), len(stored.counts))
        return [*self.notes, cursor, [*map(type, self.results)]]


async def statistics(scene: Scene) -> None:
    scene.note_state()


async def backlog(scene: Scene) -> None:
    scene.notes.append(scene.session.backlog_messages)


async def trace(scene: Scene) -> None:
    keys = [(one.ledger_id, one.entry_id) for one in scene.consumer.deliveries]
    scene.notes.append([scene.subscription.view.consumer_with(key, 0) for key in keys])


async def seek(scene: Scene) -> None:
    """The acknowledgements arrive while the seek looks for its target."""
    scene.note_state()
    target = await scene.topic.log.locate(None, InitialPosition.EARLIEST, 0, inclusive=True)
    deliveries = scene.consumer.deliveries
    scene.acknowledge(deliveries[-1], deliveries[0])  # a repeated one is read from the log
    await scene.subscription.move_to(*target)
    await settle(TURNS)
    scene.note_state()
    assert scene.subscription.cursor.highest == 0


async def negative(scene: Scene) -> None:
    scene.session.negative([*map(position_of, scene.consumer.deliveries)])
    scene.notes.append(scene.subscription.dispatcher.view.failed_messages)


async def negative_with_a_delay(scene: Scene) -> None:
    scene.session.negative([position_of(scene.consumer.deliveries[-1])], delay_ms=600_000)


async def redelivery(scene: Scene) -> None:
    scene.session.redeliver_all(counted=True)


async def close(scene: Scene) -> None:
    scene.session.close()
    await scene.join()


async def lost_connection(scene: Scene) -> None:
    scene.session.connection_lost()
    await scene.join()


async def disconnection(scene: Scene) -> None:
    scene.subscription.disconnect(scene.session, ConnectionFailed("test"))
    await scene.join()


async def second_consumer(scene: Scene) -> None:
    if scene.kind is not EXCLUSIVE:
        await scene.join()


async def no_permits(scene: Scene) -> None:
    scene.session.permits = 2
    await scene.traffic()
    scene.note_state()
    scene.session.add_permits(1_000)


async def full_connection(scene: Scene) -> None:
    scene.consumer.backlog_bytes = BrokerLimits().consumer_backlog_bytes
    await scene.publish(1, 1)
    scene.note_state()
    scene.consumer.backlog_bytes = 0
    scene.session.resume()


async def consumer_limit(scene: Scene) -> None:
    scene.follow(max_unacked_messages_per_consumer=scene.subscription.backlog.messages + 9)
    await scene.traffic()


async def subscription_limit(scene: Scene) -> None:
    scene.follow(max_unacked_messages_per_subscription=scene.subscription.backlog.messages + 4)


async def rate_limit(scene: Scene) -> None:
    scene.follow(subscription_dispatch_rate_messages=2, subscription_dispatch_rate_period_s=3_600)


async def time_to_live(scene: Scene) -> None:
    scene.follow(message_ttl_ms=600_000)
    await scene.traffic()
    with pytest.MonkeyPatch.context() as patch:
        stored = scene.topic.expiry_timer.check_soon

        def much_later(_timer) -> None:
            scene.node.clock.wall_offset_ms += 700_000
            patch.undo()
            stored()

        patch.setattr(type(scene.topic.expiry_timer), "check_soon", much_later)
        await scene.publish(1)


async def new_filter(scene: Scene) -> None:
    scene.subscription.dispatcher.filter = parse_filter("a", "")


async def acknowledged_ahead(scene: Scene) -> None:
    end = scene.topic.log.end_ordinal
    scene.subscription.acknowledging.acknowledge_range(end + 1, end + 3)


async def delayed_message(scene: Scene) -> None:
    await scene.publish(1, deliver_at_ms=[scene.node.clock.wall_ms() + 600_000])


async def commit(scene: Scene) -> None:
    transaction = await Transaction.begin(scene.node)
    await transaction.send(b"committed")
    await scene.traffic()
    scene.note_state()
    await transaction.commit()


async def abort(scene: Scene) -> None:
    transaction = await Transaction.begin(scene.node)
    await transaction.acknowledge(position_of(scene.consumer.deliveries[-1]))
    await transaction.send(b"aborted")
    await transaction.abort()


async def held_back(scene: Scene) -> None:
    scene.topic.dispatch_guard.hold_back(600)
    await scene.publish(1, 1)
    scene.note_state()
    scene.topic.dispatch_guard.resume()


async def stalled_write(scene: Scene) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(scene.subscription._writer), "is_stalled", True)
        await scene.publish(1, 1)
        scene.note_state()
    scene.subscription.wake()


async def resize(scene: Scene) -> None:
    scene.subscription.dispatcher._log_reader.limit = scene.topic.log.end_ordinal + 1


async def hand_off(scene: Scene) -> None:
    scene.subscription.recall()
    scene.notes.append(scene.subscription.dispatcher.view.messages_in_flight)


async def new_ledger(scene: Scene) -> None:
    await scene.topic.truncate()


async def cumulative(scene: Scene) -> None:
    for at in (-1, 0):
        position = position_of(scene.consumer.deliveries[at])
        scene.session.acknowledge((), position, scene.results.append, is_awaited=False)


async def future_entry(scene: Scene) -> None:
    last = scene.consumer.deliveries[-1]
    scene.acknowledge(last._replace(entry_id=last.entry_id + 100))
    await settle(TURNS)


EVENTS = [
    *(statistics, backlog, trace, seek, negative, negative_with_a_delay, redelivery, close),
    *(lost_connection, disconnection, second_consumer, no_permits, full_connection),
    *(consumer_limit, subscription_limit, rate_limit, time_to_live, new_filter),
    *(acknowledged_ahead, delayed_message, commit, abort, held_back, stalled_write, resize),
    *(hand_off, new_ledger, cumulative, future_entry),
]


async def play(kind, events) -> list:
    async with world() as made:
        scene = Scene(made, await made.broker(), kind)
        await scene.open()
        await scene.traffic()
        for event in events:
            await event(scene)
            await settle(TURNS)
            await scene.traffic()
        await scene.traffic()
        return await scene.outcome()


async def assert_same_as_with_passes(monkeypatch, kind, events) -> None:
    taken = set()
    for owner, name in ((Following, "send"), (Acknowledging, "collect")):

        def noted(*arguments, name=name, method=getattr(owner, name)):  # noqa: B008
            if found := method(*arguments):
                taken.add(name)
            return found

        monkeypatch.setattr(owner, name, noted)
    following = await play(kind, events)
    assert taken == {"send", "collect"}

    taken.clear()
    monkeypatch.setattr(Following, "begin", lambda *_: None)
    assert following == await play(kind, events)
    assert not taken


@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize(
    "kind",
    [EXCLUSIVE, *(pytest.param(x, marks=pytest.mark.extended) for x in (SHARED, FAILOVER))],
    ids=lambda kind: kind.name.lower(),
)
async def test_an_event_has_the_same_outcome(no_timers, monkeypatch, kind, event):
    await assert_same_as_with_passes(monkeypatch, kind, [event])


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(12))
async def test_several_events_have_the_same_outcome(no_timers, monkeypatch, seed):
    lasting = (rate_limit, new_filter, resize, hand_off, new_ledger, time_to_live, abort)
    events = Random(seed).choices([one for one in EVENTS if one not in lasting], k=5)
    await assert_same_as_with_passes(monkeypatch, (EXCLUSIVE, SHARED, FAILOVER)[seed % 3], events)


async def test_the_timer_stores_collected_acknowledgements(monkeypatch):
    monkeypatch.setattr(write_timer, "INTERVAL_S", 0.001)
    monkeypatch.setattr(write_timer, "COLLECT_S", 0.02)
    async with world() as made:
        scene = Scene(made, await made.broker(), EXCLUSIVE)
        await scene.open()
        await scene.traffic()
        assert scene.subscription.progress.cursor.floor == 0

        await eventually(lambda: scene.results == [None] * 3)
        await made.kill(scene.node)

        assert await (await Subscriber.open(await made.broker("b2"))).receive(1) == [b"5"]


@pytest.mark.parametrize("reason", ["backlog quota", "too many"])
async def test_they_are_applied_without_the_timer(no_timers, reason):
    async with world() as made:
        scene = Scene(made, await made.broker(), EXCLUSIVE)
        await scene.open()
        if reason == "backlog quota":
            scene.follow(backlog_quota_bytes=1 << 20)
        await scene.traffic()
        if reason == "too many":
            scene.acknowledge(*[scene.consumer.deliveries[-1]] * (MAX_COLLECTED - 2))

        assert scene.subscription.progress.cursor.floor >= 5


async def test_the_topics_are_spread_over_the_period(monkeypatch):
    loop = asyncio.get_running_loop()
    delays_s = []
    timers = write_timer.collect_timers()
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: 12.34)
        patch.setattr(loop, "call_later", lambda delay_s, _run: delays_s.append(delay_s))
        for _ in range(write_timer.PHASES):
            next(timers).add(lambda: None)

    delays_s.sort()
    step_s = write_timer.COLLECT_S / write_timer.PHASES
    assert delays_s == pytest.approx([delays_s[0] + n * step_s for n in range(len(delays_s))])
    assert delays_s[0] > 0 and delays_s[-1] + write_timer.INTERVAL_S <= 1
