"""Permissions of users in a cluster that still has a real broker of the previous release."""

from functools import partial

import pytest

from magnetar import AuthenticationBasic, AuthenticationToken, Client
from magnetar.errors import Unauthorized
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.broker.access.guarded import KEY, SECRET
from tests.compatibility.mixed import PREVIOUS
from tests.releases import unpack
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

NAMESPACE = "public/default"
PASSWORD = "a long password"
ACCESS = ("--access-control=enforce", "--token-key=env:CLUSTER_KEY", "--superuser=root")


@pytest.fixture
def urls(tmp_path):
    """The URLs of a broker of that release and of one of this tree."""
    released = unpack(PREVIOUS, tmp_path)
    children = []
    found = []
    with ProcessCluster(tmp_path / "cluster", brokers=1, environment=released) as cluster:
        try:
            for name, environment in (("old", released), ("new", tree_environment())):
                port = free_port()
                command = magnetar("broker", "--metadata", cluster.metadata_url, *ACCESS)
                command += (f"--port={port}", f"--http-port={free_port()}")
                command += ["--allow-open-metadata"]
                log = cluster.directory / f"{name}.log"
                children.append(start(name, command, log, {**environment, "CLUSTER_KEY": SECRET}))
                children[-1].wait_until_ready(READY)
                found.append(f"magnetar://{LOOPBACK}:{port}")
            yield found
        finally:
            stop(children)


async def allowed_is(expected: bool, urls: list[str], user: str) -> bool:
    answers = set()
    for url in urls:
        async with Client(url, authentication=AuthenticationBasic(user, PASSWORD)) as client:
            try:
                await client.admin.topics.get("orders")
                answers.add(True)
            except Unauthorized:
                answers.add(False)
    return answers == {expected}


@pytest.mark.parametrize("step", [1, -1], ids=["old first", "new first"])
async def test_users_of_one_name_that_each_release_has_created_share_no_grant(urls, step):
    root = AuthenticationToken(KEY.sign({"sub": "root"}))
    async with (
        Client(urls[::step][0], authentication=root) as first,
        Client(urls[::step][1], authentication=root) as second,
    ):
        await first.admin.topics.create("orders")
        await first.admin.users.create("eve", PASSWORD, tenant="public")
        await first.admin.permissions.grant("eve", ["consume"], namespace=NAMESPACE)

        await second.admin.users.create("eve", PASSWORD, tenant="")

        await eventually(partial(allowed_is, True, urls, "public/eve"), timeout_s=90)
        await eventually(partial(allowed_is, False, urls, "eve"), timeout_s=90)
