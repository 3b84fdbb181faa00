"""Servers report the longest turn of their event loop."""

import os
import re
import signal
import time
from urllib.request import urlopen

import pytest

from magnetar.sync import Client
from server.local.process_cluster import ProcessCluster
from serverlib.loop_turns import STALLING_S, LoopTurns
from tests.deploy.clients import TIMEOUT_S
from tests.support.waiting import eventually_blocking


def test_a_process_stalls_while_its_long_turns_of_a_minute_add_up():
    turns = LoopTurns()
    changes = []
    turns.on_change = lambda: changes.append(turns.stalling_turn_ms)

    for second in range(50):
        turns.add(0.4, now_s=second)
    turns.add(3, now_s=53)
    assert (turns.longest_s, changes) == (3, [])
    turns.add(2, now_s=55)
    assert changes == [3_000]
    turns.add(0, now_s=114)
    assert (turns.longest_s, changes) == (2, [3_000, 0])


@pytest.mark.extended
def test_paused_servers_report_it_in_their_metrics_and_to_doctor(tmp_path):
    options = ["--session-timeout-s=30"]
    cluster = ProcessCluster(
        tmp_path, bookies=1, brokers=1, bookie_options=options, broker_options=options
    )
    with cluster, Client(cluster.service_url) as client:
        for name in cluster.admin_ports:
            os.kill(cluster.children[name].pid, signal.SIGSTOP)
        time.sleep(STALLING_S + 1)
        for name in cluster.admin_ports:
            os.kill(cluster.children[name].pid, signal.SIGCONT)

        def codes() -> list[str]:
            return [finding.code for finding in client.admin.diagnose()]

        eventually_blocking(
            lambda: codes().count("server_stalling") == 2, timeout_s=TIMEOUT_S, pause_s=0.5
        )
        for port in cluster.admin_ports.values():
            with urlopen(f"http://127.0.0.1:{port}/metrics") as page:
                found = re.search(r"\n\w+_longest_turn_seconds (.+)", page.read().decode())
            assert float(found[1]) >= STALLING_S
