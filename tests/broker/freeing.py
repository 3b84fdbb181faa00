"""Checks that objects are freed without the garbage collector."""

import gc
import logging
import weakref
from collections import Counter
from contextlib import suppress

import pytest

from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.log.topic_log import TopicLog
from broker.topic.publishing.producer_session import ProducerSession
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from ledger.managed_log import ManagedLog
from tests.support.waiting import WaitTimeout, eventually

SESSIONS = ProducerSession, ConsumerSession, Subscription
TOPICS = Topic, TopicLog, ManagedLog, *SESSIONS


def watch(*kinds: type) -> list[weakref.ref]:
    """Return weak references to this test's objects of these types."""
    return [weakref.ref(value) for value in gc.get_objects(generation=0) if type(value) in kinds]


async def assert_freed(watched: list[weakref.ref]) -> None:
    with suppress(WaitTimeout):
        await eventually(lambda: all(reference() is None for reference in watched))
    assert not Counter(type(kept()).__name__ for kept in watched if kept() is not None)


@pytest.fixture(autouse=True)
def no_collector(monkeypatch):
    monkeypatch.setattr("serverlib.runtime.cycles.MAX_DELAY_S", 0.02)
    monkeypatch.setattr("broker.access.reauthorization.CHECK_INTERVAL_S", 0.1)
    monkeypatch.setattr("broker.service.monitoring.history.INTERVAL_MS", 200)
    monkeypatch.setattr("serverlib.runtime.cycles.CLOSES_PER_GROUP", 1)  # the hardest case
    gc.collect(0)
    gc.disable()
    logging.disable()  # pytest would keep the errors that are logged
    yield
    logging.disable(logging.NOTSET)
    gc.enable()
