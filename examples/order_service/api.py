"""Takes orders over HTTP. Run it with `uvicorn api:api`."""

from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from worker import Order

import magnetar
from magnetar.schema import JsonSchema


@asynccontextmanager
async def lifespan(_api: FastAPI):
    async with magnetar.Client() as client:
        yield {"orders": await client.create_producer("orders", schema=JsonSchema(Order))}


api = FastAPI(lifespan=lifespan)


@api.post("/orders", status_code=202)
async def place_order(order: Order, request: Request) -> dict[str, str]:
    message_id = await request.state.orders.send(order, partition_key=order.customer)
    return {"message_id": str(message_id)}
