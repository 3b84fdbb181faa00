"""An event-driven service: each function handles one topic and may publish to the next.

Orders are paid, and paid orders are shipped. If a function raises, its message is redelivered.
"""

from __future__ import annotations

import asyncio

from magnetar import Client, Message, Producer

ORDERS = ("lamp", "table", "chair")


class Shop:
    """The handlers of both services, and a record of the orders that they have processed."""

    def __init__(self, payments: Producer) -> None:
        self.payments = payments
        self.paid: list[str] = []
        self.sent: list[str] = []
        self.everything = asyncio.Event()

    async def pay(self, order: Message) -> None:
        what = order.data.decode()
        if order.redelivery_count == 0 and what == "table":
            raise RuntimeError("the bank is not responding")  # the order is redelivered
        self.paid.append(what)
        await self.payments.send(order.data)

    async def send(self, payment: Message) -> None:
        self.sent.append(payment.data.decode())
        if len(self.sent) == len(ORDERS):
            self.everything.set()


async def main() -> None:
    async with Client() as client:
        shop = Shop(await client.create_producer("payments"))
        client.on("new-orders", "paying", redelivery_backoff=[0.1])(shop.pay)
        client.on("payments", "sending", concurrency=4)(shop.send)
        await client.start_listeners()

        orders = await client.create_producer("new-orders")
        for what in ORDERS:
            await orders.send(what.encode())
        async with asyncio.timeout(30):
            await shop.everything.wait()
        await client.stop_listeners()
        print(f"{len(shop.paid)} orders paid, {len(shop.sent)} parcels sent")


if __name__ == "__main__":
    asyncio.run(main())
