"""The control groups of the benchmarks, on a folder that imitates them, and their checks."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from bench.limited.control_groups import ControlGroups, LimitsUnavailable
from bench.limited.load import count_lost, numbered
from bench.scale_out import count_moved
from ledger.quorum import Quorums
from magnetar import Client
from metadata.ledgers import Fragment
from tests.ledger.cluster import cluster
from tests.support.cluster import InProcessCluster
from tests.support.files import write


def test_version_2_limits_a_child_of_the_own_group_and_undoes_it(tmp_path, monkeypatch) -> None:
    files = {
        "proc/self/cgroup": "0::/own\n",
        "sys/fs/cgroup/cgroup.controllers": "cpu memory",
        "sys/fs/cgroup/own/cgroup.subtree_control": "",
    }
    write(tmp_path, files)
    own = tmp_path / "sys/fs/cgroup/own"
    broker = own / f"magnetar-bench-{os.getpid()}-broker"
    removed = []
    monkeypatch.setattr(Path, "rmdir", lambda group: removed.append(group))

    with ControlGroups(tmp_path) as groups:
        groups.limit_cpu("broker", pid=7, cores=0.1)
        assert (own / "cgroup.subtree_control").read_text() == "+cpu"

    assert (broker / "cpu.max").read_text() == "5000 50000"
    assert (broker / "cgroup.procs").read_text() == "7"
    assert (own / "cgroup.subtree_control").read_text() == "-cpu"
    assert (own / "cgroup.procs").read_text() == str(os.getpid())
    assert removed == sorted(own.glob("magnetar-bench-*"))


def test_a_group_that_cannot_be_created_is_explained(tmp_path) -> None:
    write(tmp_path, {"proc/self/cgroup": "1:cpu,cpuacct:/\n"})

    with pytest.raises(LimitsUnavailable, match="as root"):
        ControlGroups(tmp_path).check(["cpu"])


async def test_a_confirmed_message_that_is_not_stored_counts_as_lost() -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1") as node,
        Client(f"magnetar://{node.address}") as client,
    ):
        producer = await client.create_producer("orders")
        await (await producer.send_many([numbered(0), numbered(2), numbered(2)]))

        assert await count_lost(client, {"orders": range(3)}) == 1


async def test_a_ledger_has_moved_only_if_earlier_entries_have_other_bookies() -> None:
    async with cluster("k1", "k2", "k3") as made:
        writer = await made.store.create(Quorums())
        await writer.close()
    ledger = writer.metadata
    continued = replace(ledger, fragments=(*ledger.fragments, Fragment(9, ("k1", "k2", "k4"))))
    copied = replace(ledger, fragments=(Fragment(0, ("k1", "k2", "k4")),))

    assert count_moved({1: ledger}, {1: continued, 2: copied}) == 0
    assert count_moved({1: ledger}, {1: copied}) == 1
