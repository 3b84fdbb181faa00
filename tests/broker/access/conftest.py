"""Brokers of these tests check the tokens of `guarded.KEY`, and recheck open streams often."""

from collections.abc import AsyncIterator

import pytest
from argon2 import PasswordHasher

from tests.broker.access.guarded import SECRET
from tests.support.cluster import InProcessCluster


@pytest.fixture
def cheap_hashes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hash the passwords of a users file with Argon2's lowest cost."""
    hasher = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr("tenants.users_file.PasswordHasher", lambda: hasher)


@pytest.fixture
async def made(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[InProcessCluster]:
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    monkeypatch.setattr("broker.access.reauthorization.CHECK_INTERVAL_S", 0.05)
    async with InProcessCluster() as one:
        yield one
