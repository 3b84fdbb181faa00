"""The clients of a cluster. They run inside each broker that believes it owns the topic."""

import asyncio
import random
from collections import deque
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from broker.api.requests import (
    SYSTEM,
    Delivery,
    InitialPosition,
    MessagePosition,
    OpenConsumer,
    Receipt,
    SubscriptionKind,
)
from broker.service.broker import Broker
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.publishing.producer_session import ProducerSession
from broker.topic.topic import Topic
from magnetar.cluster_names import with_clusters
from magnetar.entry import Columns, EntryView, encode_batch, indexes_of, parse_prefix
from magnetar.errors import MagnetarError
from magnetar.schedule_key import SCHEDULE_KEY_PROPERTY
from tests.sim.log_owner import TOPIC
from tests.sim.sites.record import FAR_MS, Sent

if TYPE_CHECKING:
    from tests.sim.sites.world import Site

PRODUCER = "p"
"""The producer's name, which is the same in all clusters."""
SHARED = "shared"
WITNESS = "witness"
"""A local subscription, which sees every message before it can be deleted."""


def _properties(message: Sent) -> Mapping[str, str] | None:
    named = {SCHEDULE_KEY_PROPERTY: message.key} if message.key else {}
    return with_clusters(named, message.choice)


class Application:
    def __init__(self, site: Site, broker: Broker, chance: random.Random) -> None:
        self._site = site
        self._record = site.sites.record
        self._broker = broker
        self._chance = chance

    async def run(self) -> None:
        """Use the topic whenever this broker has it. Load it only once, since brokers reload it."""
        while True:
            with suppress(MagnetarError), ExitStack() as sessions:
                if not self._site.subscribed:
                    await self._broker.lookup(SYSTEM, TOPIC)
                if topic := self._broker.registry.get(TOPIC):
                    await self._use(topic, sessions)
            await asyncio.sleep(0.05)

    async def _use(self, topic: Topic, sessions: ExitStack) -> None:
        site, record = self._site, self._record
        sessions.callback((await self._consume(topic, WITNESS)).close)
        site.subscribed = True
        if record.may_subscribe(site.name):
            sessions.callback((await self._consume(topic, SHARED)).close)
        waiting: deque[list[Sent]] = deque()

        def receipts(found: list[Receipt]) -> None:
            for receipt in found:
                for message in waiting.popleft():
                    message.acknowledged_ms = 0 if receipt.error else self._broker.clock.wall_ms()

        producer = await topic.publishing.open_producer(PRODUCER, 0, receipts, lambda _error: None)
        sessions.callback(producer.close)
        record.producer_opened(site.name, producer.last_sequence_id)
        subscribed = record.may_subscribe(site.name)
        while not topic.closing and subscribed == record.may_subscribe(site.name):
            is_idle = site.quiet or site.idle_broker == self._broker.settings.broker_id
            if site.sites.publishing and not is_idle and len(waiting) < 20:
                waiting.append(self._publish(producer))
            if self._chance.random() < 0.2:
                await self._operate(topic)
            await asyncio.sleep(self._chance.choice((0.001, 0.05, 0.2)))

    def _publish(self, producer: ProducerSession) -> list[Sent]:
        messages = self._record.new_batch(self._site.name)
        now_ms = self._broker.clock.wall_ms()
        for one in messages:
            one.sent_ms = now_ms
        producer.publish(
            encode_batch(
                PRODUCER,
                messages[0].number,
                [self._site.sites.payload(one.number) for one in messages],
                publish_time_ms=now_ms,
                columns=Columns(
                    properties=[_properties(one) for one in messages],
                    deliver_at_ms=[now_ms + one.delay_ms for one in messages if one.delay_ms]
                    or None,
                ),
            )
        )
        return messages

    async def _consume(self, topic: Topic, name: str) -> ConsumerSession:
        here, record = self._site.name, self._record

        def deliver(deliveries: list[Delivery]) -> None:
            done = []
            for delivery in deliveries:
                prefix, batch = parse_prefix(delivery.entry)
                view = EntryView(batch)
                picked = indexes_of(int.from_bytes(delivery.picked, "little"))
                for at, index in enumerate(picked or range(view.count)):
                    message = record.seen(here, prefix.first_ordinal + index, int(view.payload(at)))
                    if name == WITNESS or message.consumer == here:
                        done.append(MessagePosition(delivery.ledger_id, delivery.entry_id, index))
            asyncio.get_running_loop().call_soon(session.acknowledge, done, None, lambda _: None)

        late = name == SHARED and here == record.latecomer
        session = await topic.open_consumer(
            OpenConsumer(
                TOPIC,
                name,
                SubscriptionKind.SHARED,
                InitialPosition.LATEST if late else InitialPosition.EARLIEST,
                replicated=name == SHARED and record.latecomer in ("", here),
            ),
            deliver,
            lambda _error: None,
        )
        session.add_permits(1 << 20)
        return session

    async def _operate(self, topic: Topic) -> None:
        """Cancel or move the messages that would wait too long, and seek when it is time."""
        here, record = self._site.name, self._record
        now_ms = self._broker.clock.wall_ms()
        listed = (await topic.schedule.list(from_ms=now_ms + FAR_MS // 2)).messages
        record.timers.waiting[here] = sum(one.schedule_key is not None for one in listed)
        if record.timers.are_released and here == record.names[-1]:
            for key in dict.fromkeys(one.schedule_key for one in listed if one.schedule_key):
                if keyed := await topic.schedule.keys.find(key):
                    await topic.schedule.move(keyed.place, now_ms)
        for found in (one for one in listed if one.schedule_key is None):
            message = record.sent[found.sequence_id]
            if message.canceller == here:
                await topic.schedule.cancel([found.place])
            elif not message.canceller and message.origin == here:
                await topic.schedule.move(found.place, now_ms)
        if record.seeker == here and record.is_half_way:
            record.seek_begins()
            await asyncio.sleep(0.01)
            self._site.sites.part(here, "b", 0.3)  # the peer goes on with the old generation
            await topic.state.subscriptions[SHARED].seek(None, InitialPosition.EARLIEST, 0)
            record.seeker = ""
            topic.abandon()  # and sends all its acknowledgements again, on a new link
