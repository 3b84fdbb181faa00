"""Stops the wall clock, so that a slow machine makes no message due."""

import time

import pytest

from tests.broker.world import TestClock


@pytest.fixture(autouse=True)
def frozen_wall_clock(monkeypatch):
    monkeypatch.setattr(TestClock, "frozen_ms", time.time_ns() // 1_000_000)


@pytest.fixture
def running_wall_clock(frozen_wall_clock, monkeypatch):
    monkeypatch.setattr(TestClock, "frozen_ms", None)
