"""Dead letters at a site of this tree, beside a site of release 0.6.0."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from magnetar import Client
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.processes import start, stop
from tests.broker.redriving import fail, waiting
from tests.compatibility.mixed import NAMESPACE, join
from tests.releases import unpack
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
DEAD = "t-s-dead"


@pytest.fixture
def urls(tmp_path):
    found = {}
    with ExitStack() as stack:
        for name, more in (("old", unpack("0.6.0", tmp_path)), ("new", {})):
            port = free_port()
            command = magnetar("standalone", f"--data={tmp_path / name}", f"--port={port}")
            command += (f"--http-port={free_port()}",)
            child = start(name, command, tmp_path / f"{name}.log", {**tree_environment(), **more})
            stack.callback(stop, [child])
            child.wait_until_ready(READY)
            found[name] = f"magnetar://{LOOPBACK}:{port}"
        yield found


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
