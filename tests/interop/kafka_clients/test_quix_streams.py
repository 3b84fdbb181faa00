"""The manual's program for Quix Streams keeps its totals and windows across crashes."""

import json
import os
import re
import sys
from collections import Counter
from contextlib import ExitStack
from itertools import count

import pytest

from bench.peers.servers import start_server
from server.local.commands import ROOT
from tests.interop.kafka_clients.failures import Brokers, Traffic
from tests.interop.kafka_clients.programs import QUIX_STREAMS

[PROGRAM] = re.findall(r"```py\n(.*?)```", (ROOT / "docs/cookbook/recipes.md").read_text(), re.S)
MINUTE_MS = 60_000


def orders(output):
    """Yield an order for each second from a fixed time on, and its result in the output."""
    sums = Counter()
    for number in count():
        customer, time_ms = str(number % 10), 1_800_000_000_000 + 1_000 * number
        start_ms = time_ms - time_ms % MINUTE_MS
        sums[customer] += number
        sums[customer, start_ms] += number
        window = {"cents": sums[customer, start_ms], "start": start_ms, "end": start_ms + MINUTE_MS}
        result = json.dumps(window if output == "minutes" else sums[customer], separators=",:")
        record = {"key": customer, "value": json.dumps({"cents": number}), "timestamp": time_ms}
        yield {"topic": "paid", **record}, [(customer, result)]


@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("output", ["totals", "minutes"])
def test_results_are_exact_although_the_program_dies_and_loses_its_state(tmp_path, output):
    with ExitStack() as stack:
        brokers = Brokers(stack, tmp_path)
        brokers.create("paid", "totals", "minutes")
        traffic = Traffic(stack, brokers.settings, orders(output), output)
        variables = {"PYTHONPATH": str(QUIX_STREAMS), "KAFKA_SERVERS": brokers.servers}

        def start(number):
            (folder := tmp_path / str(number)).mkdir()
            command = ["env", f"--chdir={folder}", sys.executable, "-c", PROGRAM]
            return start_server(stack, folder / "log", command, os.environ | variables)

        program = start(0)
        traffic.wait_for_progress(program)
        program.kill()
        program = start(1)
        brokers.kill_owner("paid-partition-0", lambda: traffic.wait_for_progress(program))

        traffic.check(program)
