"""The comparison with other systems: its load, its measurement and its report."""

from __future__ import annotations

import json
from xml.etree import ElementTree

import pytest

from bench.peers import report
from bench.peers.load import Counter, Load, Phase, open_counters
from bench.peers.workloads import Workload


class Confirming:
    """A client that confirms one message per wait, and stops the load after 50 messages."""

    def __init__(self, load, counters, error=None):
        self._load, self._counters, self._error = load, counters, error
        self.unconfirmed, self.keys, self.most_unconfirmed = [], [], 0

    def send(self, slot, _payload, key):
        self.unconfirmed.append(slot)
        self.keys.append(key)
        self.most_unconfirmed = max(self.most_unconfirmed, len(self.unconfirmed))

    async def wait(self):
        self._counters[Counter.PHASE] = Phase.STOPPING if len(self.keys) >= 50 else Phase.MEASURING
        self._load.confirmed(self.unconfirmed.pop(0), self._error)


async def test_the_load_keeps_its_window_and_counts_every_confirmation(tmp_path):
    counters = open_counters(tmp_path / "counters")
    load = Load(Workload("test", "test", partitions=4, window=8), counters)
    client = Confirming(load, counters)

    await load.run(client)

    assert (client.most_unconfirmed, len(set(client.keys))) == (8, 50)
    assert open_counters(tmp_path / "counters")[Counter.CONFIRMED] == 50


async def test_a_refused_message_fails_the_load(tmp_path):
    counters = open_counters(tmp_path / "counters")
    load = Load(Workload("test", "test", window=2), counters)

    with pytest.raises(RuntimeError, match="refused"):
        await load.run(Confirming(load, counters, "refused"))


def test_a_ratio_is_the_median_of_the_rounds_in_which_both_systems_ran(tmp_path):
    rates = {"Ours": [100, 400, 300, 500], "Theirs": [200, 100, 100, None]}
    runs = [
        {"round": number, "workload": "publish", "system": system}
        | ({"messages_per_s": rate} if rate else {"failure": "it hung"})
        for system, values in rates.items()
        for number, rate in enumerate(values)
    ]
    results = {"systems": dict.fromkeys(rates, "1"), "runs": runs}

    report.write(tmp_path / "peers.json", results)

    assert "| publish 1 KB | 350 | 100 (3.00) |" in report.table(results, "messages_per_s")
    assert json.loads((tmp_path / "peers.json").read_text()) == results
    assert "350" in ElementTree.parse(tmp_path / "peers.svg").getroot().itertext()


def test_each_port_is_compared_with_the_same_port_of_the_last_release():
    released = f"Magnetar {report.LAST_RELEASE[0]}"
    cpu_us = {
        "Magnetar": [10, 30, 20],
        released: [100, 100, 50],
        "Magnetar with Kafka's client": [60, 60, 60],
        f"{released} with Kafka's client": [120, 100, 300],
        "Magnetar with Pulsar's client": [70, 70, 70],
    }
    runs = [
        {"round": number, "workload": "publish", "system": system, "server_cpu_us": value}
        for system, values in cpu_us.items()
        for number, value in enumerate(values)
    ]

    text = report.as_markdown({"systems": dict.fromkeys(cpu_us, "1"), "runs": runs})

    assert text.splitlines()[-2:] == [
        "| publish 1 KB | Magnetar | 0.30 | – | – | – |",
        "| publish 1 KB | Magnetar with Kafka's client | 0.50 | – | – | – |",
    ]
