"""The registry owns the tasks that close topics."""

import asyncio
import gc
from types import SimpleNamespace

import pytest

from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.settings import BrokerLimits
from magnetar.errors import LedgerFenced
from tests.broker.world import settle


@pytest.mark.extended
async def test_a_close_that_fails_after_its_caller_left_logs_no_traceback(caplog):
    registry, abandoned = TopicRegistry(None, BrokerLimits()), asyncio.Event()

    async def close():
        await abandoned.wait()
        raise LedgerFenced("closed too late")

    topic = SimpleNamespace(name="t", closing=False, close=close)
    unloading = asyncio.create_task(registry.unload(topic))
    await settle()
    unloading.cancel()
    del unloading
    await settle()

    abandoned.set()
    await settle()
    gc.collect()

    assert not registry.is_busy_with("t")
    assert not [one for one in caplog.messages if "never retrieved" in one and "too late" in one]
