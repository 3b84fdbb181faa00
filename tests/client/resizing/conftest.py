import pytest

from tests.client.resizing.keyed import running_cluster


@pytest.fixture
async def cluster():
    async with running_cluster() as made:
        yield made
