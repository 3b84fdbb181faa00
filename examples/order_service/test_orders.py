"""Run these with `pytest`. The fixture `magnetar_url` starts a real server."""

import asyncio
from unittest.mock import Mock, call

import worker
from api import api
from fastapi.testclient import TestClient

from magnetar.testing import wait_until_drained

ORDER = {"order_id": "17", "customer": "ann", "items": {"tea": 2}}


def test_an_empty_order_gets_no_invoice():
    assert worker.price(worker.Order(order_id="1", customer="ann", items={})) is None


def test_an_order_is_charged_although_the_first_attempt_fails(magnetar_url, monkeypatch):
    monkeypatch.setattr(worker, "charge", Mock(side_effect=[ConnectionError, None]))
    with TestClient(api) as http:
        assert http.post("/orders", json=ORDER).status_code == 202

    async def work():
        async with worker.app.running(magnetar_url) as client:
            await wait_until_drained(client, "orders", "pricing")
            await wait_until_drained(client, "invoices", "payments")

    asyncio.run(work())
    assert worker.charge.call_args_list == [call("17", 600)] * 2
