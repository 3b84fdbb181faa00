"""Turns orders into invoices, and charges them. Run it with `magnetar worker worker:app`."""

from pydantic import BaseModel, PositiveInt

import magnetar

PRICES = {"tea": 300, "cup": 850}
app = magnetar.App()


class Order(BaseModel):
    order_id: str
    customer: str
    items: dict[str, PositiveInt]


class Invoice(BaseModel):
    order_id: str
    cents: int


@app.function(
    "orders", "pricing", output="invoices", dead_letter_policy=magnetar.DeadLetterPolicy(1)
)
def price(order: Order) -> Invoice | None:
    cents = sum(PRICES[item] * count for item, count in order.items.items())
    return Invoice(order_id=order.order_id, cents=cents) if cents else None


@app.on(
    "invoices",
    "payments",
    concurrency=8,
    redelivery_backoff=[0.1, 5, 60],
    dead_letter_policy=magnetar.DeadLetterPolicy(max_deliveries=5),
)
def pay(invoice: Invoice) -> None:
    charge(invoice.order_id, invoice.cents)


def charge(idempotency_key: str, cents: int) -> None:
    """Stands in for a payment provider. The key makes a repeated delivery harmless."""
    print(f"charged {cents} cents for {idempotency_key}", flush=True)
