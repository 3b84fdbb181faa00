"""Gives the previous release a lower format level, also while this one has added none."""

import pytest

from metadata.levels import LEVEL

PREVIOUS_LEVEL = LEVEL - 1


@pytest.fixture
def previous_level(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("levels", "held_level", "minimum_level"):
        monkeypatch.setattr(f"metadata.{module}.MINIMUM", PREVIOUS_LEVEL)
