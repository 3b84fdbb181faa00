"""The comparison with other systems: its load, its measurement and its report."""

import asyncio
import json
from argparse import Namespace
from types import SimpleNamespace

import pytest

from bench.peers import report
from bench.peers.__main__ import seconds_of
from bench.peers.bottleneck import limit_of
from bench.peers.clients.sdk import Load
from bench.peers.counters import Counter, Phase, open_counters
from bench.peers.workloads import WORKLOADS, Workload

IDLE = {
    "server_cpu_us": 10,
    "client_cpu_us": 2,
    "cores_busy": 0.4,
    "disk_busy": 0.2,
    "server_thread_busy": 0.3,
    "client_thread_busy": 0.1,
}


class Confirming:
    """A producer that confirms each message in the next turn, and stops the load after 50."""

    def __init__(self, counters, error=None):
        self._counters, self._error = counters, error
        self.unconfirmed, self.keys, self.most_unconfirmed = 0, [], 0

    def send(self, _payload, partition_key):
        self.unconfirmed += 1
        self.keys.append(partition_key)
        self.most_unconfirmed = max(self.most_unconfirmed, self.unconfirmed)
        self._counters[Counter.PHASE] = Phase.STOPPING if len(self.keys) >= 50 else Phase.MEASURING
        return self

    def add_done_callback(self, callback):
        asyncio.get_running_loop().call_soon(self._confirm, callback)

    def _confirm(self, callback):
        self.unconfirmed -= 1
        callback(SimpleNamespace(error=self._error))


async def test_the_load_keeps_its_window_and_counts_every_confirmation(tmp_path):
    counters = open_counters(tmp_path / "counters")
    producer = Confirming(counters)

    await Load(Workload("test", "test", partitions=4, window=5), counters, [producer.send]).run()

    assert (producer.most_unconfirmed, len(set(producer.keys))) == (5, 50)
    assert open_counters(tmp_path / "counters")[Counter.CONFIRMED] == 50


@pytest.mark.parametrize(("keeps_key_order", "keys"), [(True, 50), (False, 1)])
async def test_messages_to_one_partition_have_keys_only_for_key_shared(
    tmp_path, keeps_key_order, keys
):
    counters = open_counters(tmp_path / "counters")
    producer = Confirming(counters)
    workload = Workload("test", "test", window=5, keeps_key_order=keeps_key_order)

    await Load(workload, counters, [producer.send]).run()

    assert len(set(producer.keys)) == keys


@pytest.mark.parametrize(("name", "seconds"), [("paced", 7), ("slow-fan-out", 3)])
def test_a_paced_run_lasts_until_its_deliveries_have_a_p99(name, seconds):
    assert seconds_of(WORKLOADS[name], Namespace(seconds=3, rounds=5)) == seconds


async def test_a_refused_message_fails_the_load(tmp_path):
    counters = open_counters(tmp_path / "counters")
    load = Load(
        Workload("test", "test", window=2), counters, [Confirming(counters, "refused").send]
    )

    with pytest.raises(RuntimeError, match="refused"):
        await load.run()


def results_of(rates: dict[tuple[str, str], list]) -> dict:
    runs = [
        {"round": number, "workload": "publish", "system": system}
        | ({"messages_per_s": rate, **IDLE} if rate else {"failure": "it hung"})
        for (system, _), values in rates.items()
        for number, rate in enumerate(values)
    ]
    systems = {system: {"version": "1", "client": client} for system, client in rates}
    return {"systems": systems, "latencies": [], "runs": runs}


def test_a_ratio_agrees_with_the_medians_beside_it(tmp_path):
    results = results_of(
        {("Ours", "kafka"): [100, 400, 300, 500], ("Theirs", "kafka"): [200, 100, 100, None]}
    )

    report.write(tmp_path / "peers.json", results)

    assert "| full batches | 350 | 100 (3.50) |" in report.as_markdown(results)
    assert json.loads((tmp_path / "peers.json").read_text()) == results


def test_only_systems_with_the_same_client_are_compared():
    rates = {("SDK", "magnetar"): [900], ("Port", "pulsar"): [100], ("Pulsar", "pulsar"): [200]}

    lines = report.as_markdown(results_of(rates)).splitlines()

    assert {"| full batches | 900 |", "| full batches | 100 | 200 (0.50) |"} <= set(lines)
    assert "| full batches | waiting (40%) | waiting (40%) |" in lines


@pytest.mark.parametrize(
    ("busy", "limit"),
    [
        ({}, "waiting"),
        ({"disk_busy": 0.95}, "disk"),
        ({"client_thread_busy": 0.95}, "client"),
        ({"server_thread_busy": 0.95}, "servers"),
        ({"cores_busy": 0.95, "disk_busy": 0.95}, "servers"),
        ({"cores_busy": 0.95, "client_cpu_us": 30}, "client"),
    ],
)
def test_a_run_names_its_limit(busy, limit):
    assert limit_of(IDLE | busy) == limit


def test_a_p99_needs_30_000_samples():
    latencies_ns = [number * 1_000 for number in range(30_000)]

    assert report.percentiles(latencies_ns) == {"samples": 30_000, "p50_ms": 15, "p99_ms": 29.7}
    assert report.percentiles(latencies_ns[:-1]).keys() == {"samples", "p50_ms"}
