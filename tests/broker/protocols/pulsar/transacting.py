"""A transaction over Pulsar's protocol."""

from dataclasses import dataclass

from tests.broker.protocols.pulsar.connecting import TOPIC
from tests.broker.protocols.pulsar.raw import RawClient
from tests.client.entry.pulsar_batches import framed, single


@dataclass
class Transaction:
    client: RawClient
    id: dict[str, int]

    @classmethod
    async def begin(cls, client, *topics: str, timeout_ms: int = 600_000) -> Transaction:
        begun = await client.request(
            "new_transaction", "transaction_begun", timeout_ms=timeout_ms, coordinator=3
        )
        assert begun.transaction_high == 3
        self = cls(client, {"transaction_low": begun.transaction_low, "transaction_high": 3})
        if topics:
            await self.add(*topics)
        return self

    async def add(self, *topics: str) -> None:
        await self.client.request("add_partitions", "partitions_added", topics=topics, **self.id)

    async def add_subscription(self, topic: str = TOPIC, name: str = "s") -> None:
        named = [{"topic": topic, "subscription": name}]
        await self.client.request(
            "add_subscriptions", "subscriptions_added", subscriptions=named, **self.id
        )

    async def send(self, value: bytes, sequence_id: int = 0, **fields):
        return await send(self.client, single(value, sequence_id=sequence_id, **fields), **self.id)

    async def acknowledge(self, delivery, pending: int = 0, **fields) -> None:
        found = delivery.message_id
        named = {"ledger_id": found.ledger_id, "entry_id": found.entry_id}
        named["pending"] = [pending] if pending else []
        await self.client.acknowledge(named, **self.id, **fields)

    async def end(self, action: int) -> None:
        await self.client.request("end_transaction", "transaction_ended", action=action, **self.id)

    async def commit(self) -> None:
        await self.end(0)

    async def abort(self) -> None:
        await self.end(1)


async def send(client, message, **fields):
    sequence_id = message[0].sequence_id
    client.send("send", framed(*message), producer_id=1, sequence_id=sequence_id, **fields)
    return (await client.expect("send_receipt")).message_id
