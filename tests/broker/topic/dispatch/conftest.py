"""Fixtures for the tests of dispatch."""

import pytest

from broker.topic.dispatch.sticky_slots import StickySlots

FEW_SLOTS = 1_024


@pytest.fixture
def few_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fold the hash slots into fewer, since each join and leave moves them one by one."""
    owner = StickySlots.owner
    monkeypatch.setattr("broker.topic.dispatch.sticky_slots.SLOTS", FEW_SLOTS)
    monkeypatch.setattr(StickySlots, "owner", lambda slots, slot: owner(slots, slot % FEW_SLOTS))
