"""An event-driven service: each function handles one topic and may publish to the next.

Orders are paid, and paid orders are shipped. If a function raises, its message is redelivered.
"""

import asyncio

from magnetar import App, Message, Retry
from magnetar.testing import wait_until_drained

app = App()
paid: list[str] = []
sent: list[str] = []


@app.function("new-orders", "paying", output="payments")
async def pay(what: str, order: Message) -> str:
    if order.redelivery_count == 0 and what == "table":
        raise Retry(after=0.1, reason="the bank is not responding")
    paid.append(what)
    return what


@app.on("payments", "sending", concurrency=4)
async def send(what: str) -> None:
    sent.append(what)


async def main() -> None:
    async with app.running() as client:
        orders = await client.create_producer("new-orders")
        for what in (b"lamp", b"table", b"chair"):
            await orders.send(what)
        await wait_until_drained(client, "new-orders", "paying")
        await wait_until_drained(client, "payments", "sending")
    print(f"{len(paid)} orders paid, {len(sent)} parcels sent")


if __name__ == "__main__":
    asyncio.run(main())
