"""Dead letters at a site of this tree, beside a site of release 0.6.0."""

from __future__ import annotations

import pytest

from magnetar import Client
from tests.broker.redriving import fail, waiting
from tests.compatibility.mixed import (
    NAMESPACE,
    join,
    site,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
DEAD = "t-s-dead"


@pytest.fixture
def urls(tmp_path):
    with site(tmp_path, "old") as old, site(tmp_path, "new") as new:
        yield {"old": old, "new": new}


async def test_the_older_site_gets_dead_letters_and_no_redrive_that_it_would_spread(urls):
    async with Client(urls["old"]) as old, Client(urls["new"]) as new:
        await join({"old": old, "new": new}, urls, "new")
        await new.admin.policies.set({"replicate_subscriptions": True}, namespace=NAMESPACE)
        await (await new.create_producer("t")).send(b"poison")
        await eventually(lambda: is_connected(new))
        await fail(new, "t", "s", 1)
        await eventually(lambda: waiting(old, DEAD, "redrive"), ["poison"])

        report = await new.redrive(DEAD)
        assert (report.moved, report.refused) == (0, 1)
        assert "needs this release on all servers of cluster old" in report.problem

        async with Client(f"{urls['new']};{urls['old']}") as both:
            assert (await both.redrive(DEAD, to="t")).moved == 1
        await eventually(lambda: waiting(old, "t", "s"), ["poison"])
        assert await waiting(old, DEAD, "redrive") == []


async def is_connected(client: Client) -> bool:
    return any(link.connected for link in (await client.admin.topics.stats("t")).replication)
