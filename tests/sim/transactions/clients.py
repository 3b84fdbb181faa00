"""The clients that run transactions: sources that only publish, and workers that also consume."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from operator import methodcaller
from typing import NamedTuple

from broker.api.internal_topics import stores_state
from broker.api.requests import (
    SHARED_ACCESS,
    SYSTEM,
    InitialPosition,
    Joining,
    MessagePosition,
    OpenConsumer,
    SubscriptionKind,
)
from broker.api.transactions import Status
from broker.features.transactions.api import TransactionHandle
from magnetar.concurrency.together import all_done
from magnetar.entry import Columns, EntryView, encode_batch, parse_prefix, with_transaction
from magnetar.errors import (
    InvalidArgument,
    MagnetarError,
    ProducerFenced,
    TransactionAborted,
    TransactionError,
    TransactionNotFound,
)
from magnetar.receiving.picked_view import PickedView
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from tests.sim import messages
from tests.sim.broker_process import BROKER_PORT
from tests.sim.client_process import OPEN_TIMEOUT_S, Stream
from tests.sim.log_owner import TOPIC
from tests.sim.network import SimNetwork
from tests.sim.processes import Process
from tests.sim.resize.broker import OpenPartition, call
from tests.sim.transactions.broker import SUBSCRIPTION, unreliable_call
from tests.sim.transactions.history import Transaction, key_of

PARTITIONED = "persistent://public/default/out"
OUTPUTS = (f"{PARTITIONED}-partition-0", f"{PARTITIONED}-partition-1")
TOPICS = (TOPIC, *OUTPUTS)
ATTEMPTS = 6


class Message(NamedTuple):
    value: str
    offset: int
    position: MessagePosition


def messages_of(delivery) -> Iterator[Message]:
    prefix, batch = parse_prefix(delivery.entry)
    view = PickedView(batch, delivery.picked) if delivery.picked else EntryView(batch)
    skipped = int.from_bytes(delivery.skip, "little")
    for index in view.indexes if delivery.picked else range(view.count):
        if not skipped >> index & 1:
            position = MessagePosition(delivery.ledger_id, delivery.entry_id, index)
            yield Message(
                bytes(view.payload(index)).decode(), prefix.first_ordinal + index, position
            )


class Client(Process):
    """Calls `work` again and again. It keeps a topic's owner until a request there fails."""

    async def main(self) -> None:
        self.network = SimNetwork(self.world.fabric, self.host)
        self.random = self.chance()
        self.history = self.world.sites.transactions
        self._owners: dict[str, Address] = {}
        self._unreachable: dict[str, str] = {}
        while True:
            try:
                await self.work()
            except MagnetarError as error:
                self.world.trace.note("request failed", f"{self.name} {error!r}")
            await self.pause(0.08)

    async def work(self) -> None:
        raise NotImplementedError

    async def pause(self, longest_s: float) -> None:
        await self.clock.sleep(self.random.uniform(0.0, longest_s))

    def happens(self, share: float) -> bool:
        """Return whether the client misbehaves now. It never does after the heal."""
        return not self.world.healed and self.random.random() < share

    def any_broker(self) -> Address:
        return Address(self.random.choice(self.world.brokers).name, BROKER_PORT)

    async def at_owner(self, topic: str, use):
        """Return `await use(address)`."""
        if topic not in self._owners:
            known = self._unreachable.pop(topic, "")

            async def look_up(there):
                if stores_state(name := TopicName.parse(topic)):  # clients may not create it
                    locator = there.broker.parts.locator
                    return await locator.lookup(
                        name, known, create=True, must_exist=False, load=True
                    )
                return await there.broker.lookup(SYSTEM, topic, known)

            found = await call(self.network, self.any_broker(), look_up)
            self._owners[topic] = Address.parse(found.owner_address)
        owner = self._owners[topic]
        try:
            return await use(owner)
        except MagnetarError:
            self._owners.pop(topic, None)
            self._unreachable[topic] = str(owner)
            raise

    async def retried(self, request):
        for _ in range(ATTEMPTS - 1):
            try:
                return await request()
            except TransactionError, InvalidArgument:
                raise
            except MagnetarError:
                await self.pause(0.1)
        return await request()

    async def open(self, address: Address, request):
        """Return a new stream, and the response to its first request."""
        stream = Stream(self)
        try:
            await stream.open(address)
            stream.send(request)
            return stream, await stream.receive(OPEN_TIMEOUT_S)
        except MagnetarError:
            stream.close()
            raise


class Writer(Client):
    """Commits, aborts, lets time out or abandons its transactions."""

    def begin(self) -> None:
        self._streams: dict[str, tuple[Address, Stream]] = {}
        self._epochs, self._sequence_ids = Counter(), Counter()

    async def ask(self, work):
        return await unreliable_call(self, self.any_broker(), lambda x: work(x.broker.transactions))

    async def run(self, transaction: Transaction, topics: list[str], fill) -> None:
        """Run a transaction in these topics. `fill(handle)` publishes and acknowledges."""
        timeout_ms = 5_000 if self.world.healed else self.random.choice((150, 1_000, 1_500))
        steps = [[one] for one in topics] if self.happens(0.5) else [topics]
        first = [] if self.happens(0.4) else steps[0]
        handle, added = await self.ask(lambda x: x.begin_and_add(SYSTEM, TOPIC, timeout_ms, first))
        self.history.by_id[handle.transaction_id] = transaction
        try:
            for some in steps[added:]:
                await self._add(transaction, handle, some)
            await fill(handle)
        except MagnetarError:
            await self._end(transaction, handle, Status.ABORTED)
            raise
        if self.happens(0.04):
            return  # the client dies
        if self.happens(0.1):
            await self.pause(0.4)
        if self.happens(0.2):
            await self._abort_while_sending(transaction, handle, self.random.choice(topics))
            return
        self.history.committing(transaction)
        statuses = [Status.COMMITTED, *[Status.ABORTED] * self.happens(0.1)]
        await all_done(self._end(transaction, handle, one) for one in statuses)
        if self.happens(0.15):
            await self._end(transaction, handle, self.random.choice([*Status][1:]))

    async def _add(self, transaction: Transaction, handle: TransactionHandle, topics) -> None:
        try:
            await self.retried(partial(self.ask, lambda x: x.add(SYSTEM, handle, topics)))
        except TransactionAborted:
            self.history.told(transaction, Status.ABORTED)
            raise

    async def _abort_while_sending(
        self, transaction: Transaction, handle: TransactionHandle, topic: str
    ) -> None:
        async def send() -> None:
            with suppress(MagnetarError):
                for _ in range(self.random.randrange(5)):
                    await self.pause(0.02)
                    await self.publish(transaction, topic, handle.transaction_id)

        await all_done([self._end(transaction, handle, Status.ABORTED), send()])

    async def _end(
        self, transaction: Transaction, handle: TransactionHandle, status: Status
    ) -> None:
        request = methodcaller("end", SYSTEM, handle, status)
        while True:
            await self.pause(0.01)
            try:
                await self.ask(request)
            except TransactionNotFound:
                return  # its outcome is forgotten
            except TransactionAborted:
                status = Status.ABORTED
            except InvalidArgument:
                status = Status.COMMITTED
            except MagnetarError:
                await self.pause(0.1)
                continue
            self.history.told(transaction, status)
            return

    async def publish(self, transaction: Transaction, topic: str, transaction_id: int) -> None:
        values = self.history.values(transaction, topic, self.random.randint(1, 4))
        batch = encode_batch(
            self.name,
            self._sequence_ids[topic],
            [*map(str.encode, values)],
            publish_time_ms=1,
            columns=Columns(partition_keys=[*map(key_of, values)]),
        )
        self._sequence_ids[topic] += len(values)
        batch = with_transaction(batch, transaction_id) if transaction_id else batch
        await self.retried(partial(self.at_owner, topic, partial(self._send, topic, batch)))
        self.history.confirmed += len(values)

    async def _send(self, topic: str, batch: bytes, owner: Address) -> None:
        address, stream = self._streams.pop(topic, (None, Stream(self)))
        try:
            if address != owner:
                stream.close()
                request = OpenPartition(topic, self.name, self._epochs[topic], SHARED_ACCESS)
                stream, opened = await self.open(owner, request)
                self._epochs[topic] = opened.result[0]
            stream.send(messages.Publish([batch]))
            (receipt,) = (await stream.receive(OPEN_TIMEOUT_S)).receipts
        except MagnetarError as error:
            stream.close()
            if isinstance(error, ProducerFenced):  # by its own, late request
                self._epochs[topic] = 0
            raise
        self._streams[topic] = owner, stream
        if receipt.error is not None:
            raise receipt.error


class Source(Writer):
    """Publishes to several topics, and now and then without a transaction."""

    is_done = False

    async def work(self) -> None:
        if self.world.enough_published():
            self.is_done = True
            return
        transaction = self.history.begin(self.name)
        topics = self.random.sample(TOPICS, self.random.randint(1, 3))
        if self.random.random() < 0.2:
            self.history.committing(transaction)
            await self.publish(transaction, topics[0], 0)
            self.history.told(transaction, Status.COMMITTED)
            return

        async def fill(handle: TransactionHandle) -> None:
            for topic in (*topics, *self.random.sample(topics, self.random.randrange(2))):
                await self.publish(transaction, topic, handle.transaction_id)

        await self.run(transaction, topics, fill)
        await self.pause(0.1)


class Worker(Writer):
    """Acknowledges each input in the transaction that publishes its outputs."""

    async def work(self) -> None:
        await self.at_owner(TOPIC, self._consume)

    async def _consume(self, owner: Address) -> None:
        kind = self.world.subscription_kind
        request = OpenConsumer(TOPIC, SUBSCRIPTION, kind, InitialPosition.EARLIEST)
        stream, _ = await self.open(owner, messages.Subscribe(request))
        try:
            stream.send(messages.Permits(8))
            while True:
                deliveries = (await stream.receive(OPEN_TIMEOUT_S)).deliveries
                found = [one for delivery in deliveries for one in messages_of(delivery)]
                if is_leaving := self.happens(0.1):
                    stream.close()  # it acknowledges messages that others may get meanwhile
                await self._process([*{one.value: one for one in found}.values()], stream)
                if is_leaving:
                    return
                stream.send(messages.Permits(len(found)))
        finally:
            stream.close()

    async def _process(self, inputs: list[Message], stream: Stream) -> None:
        positions = [one.position for one in inputs]
        transaction, _ = await self._transform(inputs, positions, None)
        if transaction.told is not Status.COMMITTED:
            stream.send(messages.Redeliver(positions))

    async def _transform(
        self, inputs: list[Message], positions: list[MessagePosition], last: MessagePosition | None
    ) -> tuple[Transaction, bool]:
        """Run one transaction. Return it, and whether its acknowledgement was confirmed."""
        for one in inputs:
            self.history.read(self.name, self.world.name, one.value, one.offset)
        values, is_filled = [one.value for one in inputs], False
        transaction = self.history.begin(self.name, pipeline=SUBSCRIPTION, inputs=values)
        outputs = self.random.sample(OUTPUTS, self.random.randint(1, 2))

        async def fill(handle: TransactionHandle) -> None:
            nonlocal is_filled
            number = handle.transaction_id

            def acknowledge(there):
                requests = there.broker.transactions
                return requests.acknowledge(SYSTEM, number, TOPIC, SUBSCRIPTION, positions, last)

            request = partial(self.at_owner, TOPIC, lambda x: unreliable_call(self, x, acknowledge))
            steps = [partial(self.publish, transaction, one, number) for one in outputs]
            steps.insert(self.random.randint(0, len(steps)), partial(self.retried, request))
            for step in steps:
                await step()
            is_filled = True

        with suppress(MagnetarError):
            await self.run(transaction, [TOPIC, *outputs], fill)
        return transaction, is_filled


class CumulativeWorker(Worker):
    """Acknowledges cumulatively, and goes on with its prefetched messages after an abort.

    It subscribes again after a request that failed, because it could not know what is redelivered.
    """

    _joining = Joining.NEW

    async def _consume(self, owner: Address) -> None:
        request = OpenConsumer(
            TOPIC,
            SUBSCRIPTION,
            SubscriptionKind.EXCLUSIVE,
            InitialPosition.EARLIEST,
            joining=self._joining,
        )
        stream, _ = await self.open(owner, messages.Subscribe(request))
        self._joining = self.random.choice((Joining.NEW, Joining.RECONNECTING))
        try:
            stream.send(messages.Permits(30))
            while True:
                for delivery in (await stream.receive(OPEN_TIMEOUT_S)).deliveries:
                    inputs = [*messages_of(delivery)]
                    _, is_pending = await self._transform(inputs, [], inputs[-1].position)
                    if not is_pending:
                        self._joining = Joining.NEW
                        return
                    stream.send(messages.Permits(len(inputs)))
        finally:
            stream.close()
