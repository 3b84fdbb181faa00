"""The MQTT workload, with commands that are sent to devices in transactions (T12)."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from broker.api.transactions import Status
from broker.service.context import BrokerContext
from magnetar.entry import Columns, encode_batch, with_transaction
from tests.sim.mqtt.broker import MqttBroker
from tests.sim.mqtt.clients import Subscriber
from tests.sim.mqtt.world import MqttWorld
from tests.sim.queues.world import until_none
from tests.sim.resize.broker import Connection, call
from tests.sim.transactions.clients import Writer
from tests.sim.transactions.history import Transaction, TransactionHistory

COMMANDS = "commands"


class CoordinatingBroker(MqttBroker):
    def adjusted(self, context: BrokerContext) -> BrokerContext:
        return replace(super().adjusted(context), send_step=self._send_step)

    async def _send_step(self, broker, step, topics):
        return await call(
            self.network,
            broker.address,
            lambda there: there.broker.transaction_router.receive(step, topics),
        )

    def _accept(self, link):
        connection = Connection(self, link)
        return connection.on_message, connection.on_closed


class Commander(Writer):
    """Sends numbered commands, and keeps its transactions open while other messages pass."""

    is_done = False

    async def work(self) -> None:
        world = self.world
        self.is_done = world.enough_published()
        if self.is_done or not world.is_subscribed:
            return
        transaction = self.history.begin(self.name)
        self.begin()
        try:
            await self.run(transaction, [world.topic], partial(self._fill, transaction))
        finally:
            for _, stream in self._streams.values():
                stream.close()

    async def _fill(self, transaction: Transaction, handle) -> None:
        for _ in range(self.random.randint(1, 3)):
            await self.publish(transaction, self.world.topic, handle.transaction_id)
            await self.pause(0.05)

    async def publish(self, transaction: Transaction, topic: str, transaction_id: int) -> None:
        number = len(self.world.commands)
        self.world.commands.append(transaction)
        columns = Columns(partition_keys=[COMMANDS])
        batch = encode_batch(
            self.name, number, [b"%d" % number], publish_time_ms=1, columns=columns
        )
        send = partial(self._send, topic, with_transaction(batch, transaction_id))
        await self.at_owner(topic, send)


class MqttTransactionWorld(MqttWorld):
    broker_type = CoordinatingBroker

    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        super().__init__(seed, keep_trace)
        self.config.workload = "mqtt_transactions"
        self.sites, self.transactions = self, TransactionHistory(self.topic, (), ())
        self.commands: list[Transaction] = []
        """By the number of a command, its transaction."""
        self._commander = Commander(self, "commander")
        self.subscribers.append(device := Subscriber(self, "c0", COMMANDS, COMMANDS, qos=1))
        self.clients += [device, self._commander]

    def settled(self) -> bool:
        return super().settled() and self._commander.is_done

    def _missing(self) -> Iterator[str]:
        for number, transaction in enumerate(self.commands):
            is_committed = transaction.told is Status.COMMITTED
            if is_committed and not self.mqtt.has_received(COMMANDS, COMMANDS, number):
                yield f"T12 the committed command {number} has not reached its device"

    async def drain(self) -> None:
        await super().drain()
        await until_none(self._missing)

    async def check(self) -> None:
        await super().check()
        for number, transaction in enumerate(self.commands):
            is_aborted = transaction.told is Status.ABORTED or not transaction.may_commit
            if is_aborted and self.mqtt.has_received(COMMANDS, COMMANDS, number):
                self.mqtt.violations.append(f"T12 the aborted command {number} was delivered")
