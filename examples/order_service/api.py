"""Takes orders over HTTP, and stores them in PostgreSQL. Run it with `uvicorn api:api`."""

from contextlib import asynccontextmanager

import outbox
import psycopg
from fastapi import FastAPI
from worker import Order

NEW_ORDER = "INSERT INTO orders VALUES (%s, %s) ON CONFLICT DO NOTHING"


@asynccontextmanager
async def lifespan(_api: FastAPI):
    outbox.create_tables()
    yield


api = FastAPI(lifespan=lifespan)


@api.post("/orders", status_code=202)
def place_order(order: Order) -> None:
    with psycopg.connect() as database:  # one transaction
        if database.execute(NEW_ORDER, [order.order_id, order.customer]).rowcount:
            outbox.add(database, order)
