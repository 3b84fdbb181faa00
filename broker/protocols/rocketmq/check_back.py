"""Asks this broker's producers about the undecided half messages of their topics (H4).

Owners keep no state for this. Each broker lists the overdue messages in rounds, and gives each to
another producer in each round, because a producer without a checker never responds.
"""

import asyncio
import logging
from itertools import count
from typing import Final

from broker.access.rules import PRODUCE, Resource
from broker.api.half_messages import HalfMessage
from broker.api.requests import SYSTEM
from broker.protocols.handler import HandlerContext
from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.conversion import ID, incoming
from broker.protocols.rocketmq.errors import OK
from broker.protocols.rocketmq.handles import Handles
from broker.protocols.rocketmq.telemetry import WRITE_TIMEOUT_S, Stream, Telemetry
from broker.service.administration import operations as ops
from magnetar.concurrency.together import all_done
from magnetar.errors import MagnetarError
from magnetar.topic import TopicName

CONCURRENT_TOPICS: Final = 8

_log = logging.getLogger(__name__)


class CheckBack:
    """Sends overdue half messages to producers, so that they commit or roll them back."""

    def __init__(self, context: HandlerContext, telemetry: Telemetry) -> None:
        self._context = context
        self._broker = context.broker
        self._telemetry = telemetry

    async def run(self) -> None:
        """Run a round every `rocketmq.check_interval_s`, until cancelled."""
        for number in count():
            await self._broker.clock.sleep(self._broker.settings.rocketmq.check_interval_s)
            if self._broker.serving:
                await self._round(number)

    async def _round(self, number: int) -> None:
        producers: dict[TopicName, list[Stream]] = {}
        for stream in self._telemetry.streams:
            for topic in stream.topics:
                producers.setdefault(topic, []).append(stream)
        remaining = iter(producers.items())

        async def work() -> None:
            for topic, streams in remaining:
                try:
                    await self._check_topic(topic, streams, number)
                except (MagnetarError, TimeoutError) as error:
                    _log.debug("the check-back for %s is postponed: %s", topic.full, error)
                except Exception:
                    _log.exception("the check-back for %s failed", topic.full)

        await all_done(work() for _ in range(min(len(producers), CONCURRENT_TOPICS)))

    async def _check_topic(self, topic: TopicName, streams: list[Stream], number: int) -> None:
        resource, allows = Resource.of(topic), self._broker.access.allows
        streams = [one for one in streams if await allows(one.caller.principal, PRODUCE, resource)]
        if not streams:
            return
        request = self._context.administration.request
        async with request(SYSTEM, ops.PUBLISHING, resource, audit=None) as api:
            partitions = await api.steps.half_messages.partitions(topic)
        first = number % len(partitions)  # one that fails must not always hold up the same others
        for partition in partitions[first:] + partitions[:first]:
            page = ""
            while streams:
                async with request(SYSTEM, ops.PUBLISHING, resource, audit=None) as api:
                    messages, page = await api.steps.half_messages.overdue(partition, page)
                for message in messages:
                    await self._ask(topic, message, streams, number)
                if not page:
                    break

    async def _ask(
        self, topic: TopicName, message: HalfMessage, streams: list[Stream], number: int
    ) -> None:
        if not streams or not (message_id := message.properties.get(ID)):
            return
        stream = streams[(number + message.scheduled_id.entry_id) % len(streams)]
        handles = Handles(self._context.cluster_id, topic)
        question = pb.RecoverOrphanedTransactionCommand(
            message=incoming(message, stream.topics[topic], message_id),
            transaction_id=handles.encode(message.scheduled_id, message_id),
        )
        command = pb.TelemetryCommand(status=OK, recover_orphaned_transaction_command=question)
        try:
            async with asyncio.timeout(WRITE_TIMEOUT_S if stream in self._telemetry.streams else 0):
                await stream.outbox.put(command)
        except TimeoutError:  # it is left out for the rest of the round
            streams.remove(stream)
