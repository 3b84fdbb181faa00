"""Overload a broker that has default settings, in a control group with 1 GiB of memory.

    slow-bookies   500 topics with slow bookies, and publishers on all ports
    lagging        5,000 lagging subscriptions with consumers
    triple-load    three times the load that the broker can take
    rate           short rounds of triple-load, for the confirmed rate beside the peak

The exit status is 1 unless the broker survives, takes acknowledgements meanwhile, loses no
confirmed message, and serves normally afterwards. The logs stay in build/bench.
"""

import argparse
import gc
import json
import os
import resource
import sys
from pathlib import Path
from statistics import median
from typing import Any, Final

import uvloop

from bench.limited.cluster import running
from bench.limited.control_groups import LimitsUnavailable
from bench.limited.results import RESULTS, about, progress, store
from bench.overload import scenarios
from bench.overload.trial import Trial
from server.local.commands import tree_environment

MEMORY_BYTES: Final = 1 << 30
SECONDS: Final = 300
RATE_SECONDS: Final = 68
"""At three times the peak, sends time out every 45 s. Two thirds of this are one such period."""
SCENARIOS: Final = {
    "slow-bookies": scenarios.slow_bookies,
    "lagging": scenarios.lagging,
    "triple-load": scenarios.triple_load,
}


def _run(name: str, seconds: float) -> dict[str, Any]:
    progress(f"{name}: starting")
    paths = [str(Path(__file__).with_name("slow_disk")), tree_environment()["PYTHONPATH"]]
    with running(
        name,
        broker_memory_bytes=MEMORY_BYTES,
        environment={"PYTHONPATH": os.pathsep.join(paths)},
        **dict.fromkeys(["pulsar", "kafka", "amqp", "mqtt", "rocketmq"], True),
    ) as cluster:
        trial = Trial(cluster, seconds)
        uvloop.run(trial.run(SCENARIOS[name]))
    progress(json.dumps(trial.figures))
    progress(f"{name}: {'FAILED: ' + '; '.join(trial.failures) if trial.failures else 'passed'}")
    return trial.figures | {"failures": trial.failures}


def _rate(rounds: int, seconds: float) -> dict[str, Any]:
    runs = [_run("triple-load", seconds) for _ in range(rounds)]
    ratios = [run.get("ratio", 0) for run in runs]
    progress(f"confirmed rate beside the peak: {median(ratios)}, the median of {ratios}")
    failures = [failure for run in runs for failure in run["failures"]]
    return {"ratio": median(ratios), "rounds": runs, "failures": failures}


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench.overload",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("parts", nargs="*", default=[*SCENARIOS], help="default: all but rate")
    parser.add_argument("--seconds", type=float, help="default: 300, and 68 for rate")
    parser.add_argument("--rounds", type=int, default=3, help="for rate (default: 3)")
    parser.add_argument("--name", default="overload", help="name of the file in bench/results")
    options = parser.parse_args()
    if unknown := set(options.parts) - {*SCENARIOS, "rate"}:
        parser.error(f"unknown part: {', '.join(sorted(unknown))}")
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    gc.set_threshold(50_000, 1, 1_000_000)  # a full collection would pause the load for seconds
    failures = []
    for part in options.parts:
        result: dict[str, Any] = {"about": about()}
        if part == "rate":
            result |= _rate(options.rounds, options.seconds or RATE_SECONDS)
        else:
            result |= _run(part, options.seconds or SECONDS)
        store(RESULTS / f"{options.name}.json", part, result)
        failures += result["failures"]
    return int(bool(failures))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except LimitsUnavailable as error:
        sys.exit(str(error))
