from dataclasses import replace

import pytest

from tests.client.resizing.keyed import LIMITS, running_cluster


@pytest.fixture
async def cluster():
    limits = replace(LIMITS, compaction_keys=50, compaction_block_bytes=400, compaction_retry_s=0)
    async with running_cluster(limits=limits) as made:
        yield made
