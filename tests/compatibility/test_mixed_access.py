"""Users and ACLs in a cluster that still has a real broker of release 0.3.0."""

from __future__ import annotations

import pytest

from magnetar import Client
from magnetar.admin.acl_values import Acl
from magnetar.admin.pages import PageRequest
from magnetar.errors import NotSupported
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.releases import unpack

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def new_url(tmp_path_factory):
    """The URL of a broker of this tree that has joined an older cluster."""
    tree = tmp_path_factory.mktemp("release")
    environment = unpack("0.3.0", tree)
    with ProcessCluster(tree / "cluster", brokers=1, environment=environment) as cluster:
        port = free_port()
        command = magnetar("broker", "--metadata", cluster.metadata_url, f"--port={port}")
        command.append(f"--admin-port={free_port()}")
        child = start("new", command, cluster.directory / "new.log", tree_environment())
        try:
            child.wait_until_ready(READY)
            yield f"magnetar://{LOOPBACK}:{port}"
        finally:
            stop([child])


async def test_what_the_older_broker_would_ignore_is_refused(new_url):
    denial = Acl("User:alice", "all", "topic", "salaries", permission="deny")
    async with Client(new_url) as client:
        with pytest.raises(NotSupported, match="upgrade"):
            await client.admin.acls.create("public/default", [denial])
        with pytest.raises(NotSupported, match="upgrade"):
            await client.admin.users.create("alice", "a password", tenant="public")

        assert await client.admin.acls.list("public/default") == ()
        assert await client.admin.users.list(tenant="public") == ()


async def test_the_older_broker_is_named_among_connections_and_still_lists_refusals(new_url):
    async with Client(new_url) as client:
        found = await client.admin.connections.list(page=PageRequest("any", "-in"))

        (reason,) = found.page.unanswered.values()
        assert "release 0.3" in reason
        assert await client.admin.access.refusals(tenant="public") == ()
        for number in range(8):  # some get the older owner
            async with await client.create_producer(f"mixed-{number}", "named"):
                (producer,) = (await client.admin.topics.stats(f"mixed-{number}")).producers
                assert producer.name == "named"
