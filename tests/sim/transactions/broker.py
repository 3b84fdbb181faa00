"""A simulated broker whose steps of transactions can arrive late, twice or never."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial

from broker.service.context import BrokerContext
from broker.settings import TransactionLimits
from magnetar.entry import parse_prefix
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.runtime.network import Address
from tests.sim.broker_process import BROKER_PORT, BrokerProcess
from tests.sim.kafka.world import serve_kafka
from tests.sim.log_owner import TOPIC
from tests.sim.resize.broker import Connection, call
from tests.sim.sites.broker import SiteBroker

SUBSCRIPTION = "s"


async def unreliable_call(process, address: Address, work):
    """Call a broker. Until the heal, the request may be slow, or arrive again much later."""
    chance, send = process.random, partial(call, process.network, address, work)

    async def again() -> None:
        await asyncio.sleep(chance.uniform(0.0, chance.choice((0.1, 0.3, 1.5))))
        with suppress(MagnetarError):
            await send()

    fate = 1.0 if process.world.healed else chance.random()
    if fate < 0.25:
        process.world.loop.spawn(process.host.run_queue, again())
    if fate < 0.04:
        raise ConnectionFailed("the request is still on its way")
    if fate < 0.06:
        await asyncio.sleep(chance.uniform(0.0, 0.5))
    return await send()


class WatchedConnection(Connection):
    def _deliver(self, found) -> None:
        topic = self._broker.registry.get(TOPIC)
        subscription = topic and topic.subscription_named(SUBSCRIPTION)
        if subscription and self._consumer in subscription.consumers:
            for delivery in found:
                self._check_not_pending(topic, delivery)
        super()._deliver(found)

    def _check_not_pending(self, topic, delivery) -> None:
        first = parse_prefix(delivery.entry)[0].first_ordinal
        sent = ~int.from_bytes(delivery.skip, "little")
        sent &= int.from_bytes(delivery.picked, "little") or -1
        for transaction in topic.log.transactions.open.values():
            if any(sent & masks.get(first, 0) for masks in transaction.acknowledged.values()):
                self._process.world.violations.append(
                    f"X6 a message of the entry at {first} is delivered while it is pending"
                )


class TransactionBroker(SiteBroker):
    def adjusted(self, context: BrokerContext) -> BrokerContext:
        self.random = self.chance()
        limits = TransactionLimits(
            max_outcomes=self.world.sites.max_outcomes,
            resolve_interval_s=self.world.sites.resolve_interval_s,
        )
        settings = replace(context.settings, transactions=limits)
        return replace(context, settings=settings, send_step=self._send_step)

    async def _send_step(self, broker, step, topics):
        return await unreliable_call(
            self,
            broker.address,
            lambda there: there.broker.transaction_router.receive(step, topics),
        )

    async def main(self) -> None:
        await BrokerProcess.main(self)
        await serve_kafka(self)
        await self._wide.listen(Address(self._port.name, BROKER_PORT), self._accept_peer)

    def _accept(self, link):
        connection = WatchedConnection(self, link)
        return connection.on_message, connection.on_closed
