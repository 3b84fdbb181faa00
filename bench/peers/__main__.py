"""Run the workloads on Magnetar, Kafka, Pulsar and RabbitMQ in interleaved rounds."""

import argparse
import json
import math
import sys
import tempfile
from array import array
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from bench.peers import report
from bench.peers.clients import java
from bench.peers.measure import Measured, measure
from bench.peers.servers import System, kafka, magnetar, pulsar, rabbitmq
from bench.peers.workloads import WORKLOADS, Workload
from bench.report import machine
from server.local.commands import ROOT
from server.local.processes import ProcessFailed

SERVERS: Final[dict[str, Callable[[Path], AbstractContextManager[list[System]]]]] = {
    "magnetar": magnetar.running,
    "pulsar-client": partial(magnetar.running, client="pulsar"),
    "kafka-client": partial(magnetar.running, client="kafka"),
    "rabbitmq-client": partial(magnetar.running, client="rabbitmq"),
    "pulsar": pulsar.running,
    "kafka": kafka.running,
    "rabbitmq": rabbitmq.running,
}
RELEASED_CLIENTS: Final = {
    "last-release": "magnetar",
    "last-release-pulsar-client": "pulsar",
    "last-release-kafka-client": "kafka",
    "last-release-rabbitmq-client": "rabbitmq",
}
"""The systems that run an earlier revision of Magnetar, and their clients."""
WARM_UP_SECONDS: Final = 6.0
MAX_WARM_UP_ROUNDS: Final = 20
STEADY_GROWTH: Final = 1.1
STEADY_ROUNDS: Final = 2

Measure = Callable[[System, Workload, float], Measured]


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.peers", description=__doc__)
    systems = [*SERVERS, *RELEASED_CLIENTS]
    parser.add_argument(
        "--systems",
        nargs="+",
        choices=systems,
        default=[*SERVERS],
        metavar="SYSTEM",
        help="any of %(choices)s. `pulsar` is Pulsar's server and `pulsar-client` is Magnetar,"
        " both with Pulsar's Java client (default: all but last-release*)",
    )
    parser.add_argument(
        "--workloads",
        nargs="+",
        choices=WORKLOADS,
        default=[*WORKLOADS],
        metavar="WORKLOAD",
        help="any of %(choices)s (default: all)",
    )
    parser.add_argument("--rounds", type=int, default=5, help="runs of each (default: 5)")
    parser.add_argument("--seconds", type=float, default=3, help="length of a run (default: 3)")
    parser.add_argument("--cold", action="store_true", help="skip the warm-up of the JVMs")
    parser.add_argument("--revision", help="a commit that the systems last-release* run instead")
    parser.add_argument("--name", default="peers", help="name of the file in bench/results")
    return parser.parse_args()


def warm_up(run: Measure, system: System, workloads: Sequence[Workload]) -> list[list[float]]:
    """Run the busy workloads until no rate grows any more. Return each round's rates."""
    usable = [load for load in workloads if system.client not in load.skipped_clients]
    busy = [load for load in usable if load.window > 1 and not load.rate]
    rounds: list[list[float]] = []
    steady_rounds = 0
    while steady_rounds < STEADY_ROUNDS and len(rounds) < MAX_WARM_UP_ROUNDS:
        runs = [run(system, load, WARM_UP_SECONDS) for load in busy or [WORKLOADS["100-producers"]]]
        rates = [measured.figures["messages_per_s"] for measured in runs]
        print(f"warming {system.name}: {rates}", flush=True)
        best = [max(earlier) for earlier in zip(*rounds, [0.0] * len(rates), strict=True)]
        has_grown = any(now > top * STEADY_GROWTH for now, top in zip(rates, best, strict=True))
        steady_rounds = 0 if has_grown else steady_rounds + 1
        rounds.append(rates)
    return rounds


def warm_up_client(run: Measure, system: System, workloads: Sequence[Workload]) -> None:
    """Run each workload once, or the first system would be measured with a cold Java client."""
    for workload in workloads:
        if system.client not in workload.skipped_clients:
            run(system, workload, WARM_UP_SECONDS)


def seconds_of(workload: Workload, arguments: argparse.Namespace) -> float:
    """Return the length of one measurement. A paced one lasts until all rounds have a p99.

    With several subscriptions, that is the p99 of the deliveries, and not of the confirmations.
    """
    if not workload.rate:
        return arguments.seconds
    samples_per_s = workload.rate * max(workload.subscriptions, 1)
    needed_s = report.MIN_P99_SAMPLES / samples_per_s / arguments.rounds
    return max(arguments.seconds, math.floor(needed_s) + 1)


def run_rounds(
    run: Measure, systems: Sequence[System], arguments: argparse.Namespace, results: report.Results
) -> None:
    """Run each workload on one system after another, starting each round with another system."""
    latencies_ns: dict[tuple[str, str, str], array[int]] = {}
    for number in range(arguments.rounds):
        first = number % len(systems)
        for workload in map(WORKLOADS.__getitem__, arguments.workloads):
            for system in (*systems[first:], *systems[:first]):
                if system.client in workload.skipped_clients:
                    continue
                row = {"round": number, "workload": workload.name, "system": system.name}
                try:
                    measured = run(system, workload, seconds_of(workload, arguments))
                except Exception as error:  # each system's admin client has its own errors
                    results["runs"].append(row | {"failure": repr(error)[-500:]})
                else:
                    results["runs"].append(row | measured.figures)
                    for role, samples in measured.latencies_ns.items():
                        key = (workload.name, system.name, role)
                        latencies_ns.setdefault(key, array("q")).extend(samples)
                print(json.dumps(results["runs"][-1]), flush=True)
        results["latencies"] = [
            {"workload": name, "system": system, "role": role, **report.percentiles(samples)}
            for (name, system, role), samples in latencies_ns.items()
            if samples
        ]
        report.write(ROOT / "bench" / "results" / f"{arguments.name}.json", results)


def start_systems(stack: ExitStack, folder: Path, arguments: argparse.Namespace) -> list[System]:
    systems = []
    for name in arguments.systems:
        print(f"starting {name}", flush=True)
        (folder / name).mkdir()
        if name in SERVERS:
            running = SERVERS[name](folder / name)
        else:
            running = magnetar.running_last_release(
                folder / name, client=RELEASED_CLIENTS[name], revision=arguments.revision
            )
        systems += stack.enter_context(running)
    return systems


def main() -> int:
    arguments = _arguments()
    # Starting the servers raises the load, so it is read before.
    about = machine() | {"seconds": arguments.seconds}
    with tempfile.TemporaryDirectory(prefix="magnetar-peers-") as name, ExitStack() as stack:
        folder = Path(name)
        clients = None

        def run(system: System, workload: Workload, seconds: float) -> Measured:
            return measure(system, workload, folder, seconds, clients)

        try:
            systems = start_systems(stack, folder, arguments)
            if any(system.client in java.ARTIFACTS for system in systems):
                clients = stack.enter_context(java.running(folder))
            results = report.new_results(systems, about)
            workloads = [WORKLOADS[name] for name in arguments.workloads]
            for system in systems:
                if system.needs_warm_up and not arguments.cold:
                    results["warm_up"][system.name] = warm_up(run, system, workloads)
                elif system.client in java.ARTIFACTS and not arguments.cold:
                    warm_up_client(run, system, workloads)
        except (ProcessFailed, FileNotFoundError) as error:
            print(f"bench-peers: {error}", file=sys.stderr)
            return 1
        run_rounds(run, systems, arguments, results)
    print(report.as_markdown(results))
    return int(any("failure" in row for row in results["runs"]))


if __name__ == "__main__":
    sys.exit(main())
