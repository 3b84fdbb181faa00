"""Run the workloads on Magnetar, Kafka, Pulsar and RabbitMQ in interleaved rounds."""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from bench.peers import report
from bench.peers.measure import measure
from bench.peers.servers import System, kafka, magnetar, pulsar, rabbitmq
from bench.peers.workloads import WORKLOADS
from server.local.commands import ROOT
from server.local.processes import ProcessFailed

SERVERS: Final[dict[str, Callable[[Path], AbstractContextManager[list[System]]]]] = {
    "magnetar": magnetar.running,
    "last-release": magnetar.running_last_release,
    "pulsar-client": partial(magnetar.running, client="pulsar"),
    "last-release-pulsar-client": partial(magnetar.running_last_release, client="pulsar"),
    "rabbitmq-client": partial(magnetar.running, client="rabbitmq"),
    "kafka-client": partial(magnetar.running, client="kafka"),
    "last-release-kafka-client": partial(magnetar.running_last_release, client="kafka"),
    "kafka": kafka.running,
    "pulsar": pulsar.running,
    "rabbitmq": rabbitmq.running,
}
WARM_UP_WORKLOADS: Final = ("consume", "16-partitions", "100-producers")
WARM_UP_SECONDS: Final = 5.0
MAX_WARM_UP_ROUNDS: Final = 20
STEADY_GROWTH: Final = 1.1


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.peers", description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=SERVERS, default=[*SERVERS])
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=[*WORKLOADS])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3, help="length of one measurement")
    parser.add_argument("--cold", action="store_true", help="skip the warm-up of the JVMs")
    parser.add_argument("--name", default="peers", help="name of the files in bench/results")
    return parser.parse_args()


def warm_up(system: System, folder: Path) -> list[list[float]]:
    """Run loads until no rate beats its best by more than a tenth. Return each round's rates."""
    rounds: list[list[float]] = []
    for _ in range(MAX_WARM_UP_ROUNDS):
        rates = [
            measure(system, WORKLOADS[name], folder, WARM_UP_SECONDS)["messages_per_s"]
            for name in WARM_UP_WORKLOADS
        ]
        print(f"warming {system.name}: {rates}", flush=True)
        best = [max(earlier) for earlier in zip(*rounds, strict=True)]
        rounds.append(rates)
        if best and all(now <= top * STEADY_GROWTH for now, top in zip(rates, best, strict=True)):
            break
    return rounds


def run_rounds(
    systems: Sequence[System], arguments: argparse.Namespace, folder: Path, results: report.Results
) -> None:
    """Run each workload on one system after another, starting each round with another system."""
    path = ROOT / "bench" / "results" / f"{arguments.name}.json"
    for number in range(arguments.rounds):
        first = number % len(systems)
        for workload in map(WORKLOADS.__getitem__, arguments.workloads):
            for system in (*systems[first:], *systems[:first]):
                if workload.partitions > 1 and not system.has_partitions:
                    continue
                run = {"round": number, "workload": workload.name, "system": system.name}
                try:
                    results["runs"].append(
                        run | measure(system, workload, folder, arguments.seconds)
                    )
                except Exception as error:  # each system's client has its own errors
                    results["runs"].append(run | {"failure": repr(error)[-500:]})
                print(json.dumps(results["runs"][-1]), flush=True)
        report.write(path, results)


def main() -> int:
    arguments = _arguments()
    with tempfile.TemporaryDirectory(prefix="magnetar-peers-") as name, ExitStack() as stack:
        folder, systems = Path(name), []
        try:
            for server in arguments.systems:
                print(f"starting {server}", flush=True)
                (folder / server).mkdir()
                systems += stack.enter_context(SERVERS[server](folder / server))
            results = report.new_results(systems, arguments.seconds)
            for system in systems:
                if system.needs_warm_up and not arguments.cold:
                    results["warm_up"][system.name] = warm_up(system, folder)
        except (ProcessFailed, FileNotFoundError) as error:
            print(f"bench-peers: {error}", file=sys.stderr)
            return 1
        run_rounds(systems, arguments, folder, results)
    print(report.as_markdown(results))
    return int(any("failure" in run for run in results["runs"]))


if __name__ == "__main__":
    sys.exit(main())
