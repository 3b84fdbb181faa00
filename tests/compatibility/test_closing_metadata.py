"""A running cluster of the previous release closes its metadata, and is then upgraded."""

import asyncio
import os
import subprocess
from contextlib import ExitStack

import pytest

from magnetar.errors import Unauthorized
from metadata.cluster import read_cluster
from server.local.commands import magnetar, tree_environment
from server.local.process_cluster import ProcessCluster
from server.security import Security
from tests.broker.access.guarded import KEY, SECRET
from tests.chaos.traffic import read_log
from tests.compatibility.mixed import PREVIOUS
from tests.releases import unpack
from tests.server.commands import RUN_LIMIT_S
from tests.server.load import TOPIC, Load
from tests.server.metadata_login import LOGIN, login_file
from tests.zookeeper_server import running_zookeeper

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

ACCESS = ("--access-control=enforce", "--token-key=env:CLUSTER_KEY", "--superuser=root")


async def cluster_key(url: str, *logins) -> bytes:
    async with Security(logins=logins).session(url, None) as store:
        return (await read_cluster(store)).cluster_key


@pytest.mark.parametrize("store", ["zookeeper", "served"])
def test_no_send_fails_while_the_metadata_is_closed_and_the_servers_are_upgraded(
    tmp_path, monkeypatch, store
):
    monkeypatch.setenv("MAGNETAR_TOKEN", KEY.sign({"sub": "root"}))
    older = {**unpack(PREVIOUS, tmp_path / "release"), "CLUSTER_KEY": SECRET}
    login, url = f"--metadata-credentials={login_file(tmp_path)}", ""
    with ExitStack() as stack:
        if store == "zookeeper":
            zookeeper = stack.enter_context(running_zookeeper(tmp_path / "zookeeper", (LOGIN,)))
            url = f"zk://{zookeeper.address}"  # without a chroot
        cluster = ProcessCluster(
            tmp_path / "cluster",
            metadata_url=url,
            environment=older,
            broker_options=(*ACCESS, "--allow-open-metadata"),
        )
        url = stack.enter_context(cluster).metadata_url
        leaked = asyncio.run(cluster_key(url))

        def restart(name: str, *options: str) -> None:
            cluster.restart(name, *options)
            load.wait_for_progress()

        def older_command(*arguments: str) -> None:
            command = magnetar("cluster", *arguments, f"--metadata={url}", login)
            subprocess.run(command, env=os.environ | older, check=True, timeout=RUN_LIMIT_S)

        with Load(cluster.service_url, "load") as load:
            if store == "served":
                restart("metadata", login, "--access-control=log", "--superuser=root")
            for name in (*cluster.bookie_names, *cluster.broker_names):
                restart(name, login)
            if store == "served":
                restart("metadata", "--access-control=enforce")
            else:
                older_command("protect", "--dedicated")
            older_command("rotate-key")
            load.wait_for_progress()

            cluster.environment |= tree_environment()
            for name in [*cluster.children]:
                restart(name)

        assert load.failures == [] and len(load.confirmed) == load.sent
        load.check(asyncio.run(read_log(cluster.service_url, TOPIC)))
        print(f"{load.sent:,} messages")
        assert asyncio.run(cluster_key(url, LOGIN)) != leaked
        with pytest.raises(Unauthorized):
            asyncio.run(cluster_key(url))
