"""A session and the golden fixtures for tests of subscription records."""

from pathlib import Path

import pytest

from metadata.embedded.store import EmbeddedStore

GOLDEN = Path(__file__).parent / "golden"
KEY = "6ca8d2c8fa90974c3039906bbd79b458"


@pytest.fixture
async def session():
    store = EmbeddedStore.open(None)
    yield store.open_session()
    await store.close()


def golden(name):
    return (GOLDEN / f"{name}.v1.json").read_bytes().strip()
