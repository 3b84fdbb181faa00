"""Dead letters at a site of this tree, beside a site of the previous release."""

import pytest

from magnetar import Client, InitialPosition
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


async def test_the_older_site_gets_dead_letters_and_gives_a_redriven_one_to_its_recipient(urls):
    async with Client(urls["old"]) as old, Client(urls["new"]) as new:
        await join({"old": old, "new": new}, urls, "new")
        await new.admin.policies.set({"replicate_subscriptions": True}, namespace=NAMESPACE)
        await (await new.create_producer("t")).send(b"poison")
        await eventually(lambda: is_connected(new))
        await old.admin.subscriptions.create("t", "other", InitialPosition.Earliest)
        await fail(new, "t", "s", 1)
        await eventually(lambda: waiting(old, DEAD, "redrive"), ["poison"])

        assert (await new.redrive(DEAD)).moved == 1

        await eventually(lambda: waiting(old, "t", "s"), ["poison"])
        await eventually(lambda: waiting(old, DEAD, "redrive"), [])
        assert await waiting(old, "t", "other") == ["poison"]


async def is_connected(client: Client) -> bool:
    return any(link.connected for link in (await client.admin.topics.stats("t")).replication)
