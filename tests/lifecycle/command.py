"""Run seeds of the lifecycle model test.

python -m tests.lifecycle --seeds 200 --jobs 2
python -m tests.lifecycle --seed 17 --seeds 1 --trace
"""

import argparse
import asyncio
import itertools
import logging
import multiprocessing
import os
import secrets
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from dataclasses import dataclass
from random import Random

from tests.lifecycle.runner import Outcome, run_seed
from tests.lifecycle.steps import STEPS
from tests.lifecycle.verdict import TIMEOUT_S
from tests.lifecycle.world import Shape

LONG_RUN_STEPS = 4_000
"""In a run of this many steps, every kind of step must occur."""


@dataclass(frozen=True)
class Result:
    outcome: Outcome
    seconds: float
    cpu_s: float


def _run(options: argparse.Namespace, seed: int) -> Result:
    logging.basicConfig(level=options.log, format="%(asctime)s %(name)s %(message)s")
    TIMEOUT_S.set(options.timeout_s)
    started_s, started_cpu_s = time.monotonic(), time.process_time()

    def trace(line: str) -> None:
        if options.trace:
            print(f"{time.monotonic() - started_s:6.1f} s{line}", flush=True)

    outcome = asyncio.run(run_seed(seed, options.steps, options.without, trace))
    return Result(outcome, time.monotonic() - started_s, time.process_time() - started_cpu_s)


def _results(options: argparse.Namespace, seeds: Sequence[int]) -> Iterator[Result]:
    """Start each seed only when a process is free, because a queued one cannot be cancelled."""
    if options.jobs == 1:  # another process would import everything again
        yield from (_run(options, seed) for seed in seeds)
        return
    left, running = iter(seeds), set()
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("spawn")) as pool:
        while True:
            for seed in itertools.islice(left, options.jobs - len(running)):
                running.add(pool.submit(_run, options, seed))
            if not running:
                return
            done, running = wait(running, return_when=FIRST_COMPLETED)
            yield from (one.result() for one in done)


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.lifecycle",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=int, default=20, help="how many seeds")
    parser.add_argument(
        "--seed",
        type=int,
        default=secrets.randbelow(10**9),
        help="the first seed; by default a random one",
    )
    parser.add_argument("--steps", type=int, default=40, help="steps per seed")
    parser.add_argument(
        "--without",
        nargs="+",
        default=(),
        choices=sorted(STEPS),
        metavar="STEP",
        help="kinds of steps to leave out, to narrow a failure down",
    )
    parser.add_argument(
        "--sites", type=int, choices=(1, 2), help="skip the seeds that have another number of sites"
    )
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument(
        "--patience",
        dest="timeout_s",
        metavar="SECONDS",
        type=float,
        default=TIMEOUT_S.get(),
        help="seconds that a condition may take to come true",
    )
    parser.add_argument("--stop-at-first", action="store_true", help="stop at the first failure")
    parser.add_argument("--trace", action="store_true", help="print each step when it has ended")
    parser.add_argument("--log", default="CRITICAL", help="log level of Magnetar, such as INFO")
    return parser.parse_args()


def main() -> int:
    options = _options()
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    seeds = [
        *itertools.islice(
            (
                seed
                for seed in itertools.count(options.seed)
                if options.sites in (None, Shape.draw(Random(seed)).sites)
            ),
            options.seeds,
        )
    ]
    print(f"seeds {seeds[0]} to {seeds[-1]}, {options.steps} steps each", flush=True)
    results: list[Result] = []
    for result in _results(options, seeds):
        results.append(result)
        outcome = result.outcome
        print(
            outcome.report()
            if outcome.failure
            else (
                f"seed {outcome.seed} passed in {result.seconds:.1f} s ({result.cpu_s:.1f} s of"
                f" CPU), {outcome.shape}"
            ),
            flush=True,
        )
        if outcome.failure and options.stop_at_first:
            break
    return _summarize(results, options.without)


def _summarize(results: list[Result], without: Sequence[str]) -> int:
    counts = sum((result.outcome.counts for result in results), Counter())
    print(f"\n{counts.total()} steps:")
    for name in sorted(STEPS):
        print(f"{counts[name]:7} {name}")
    failed = sorted(result.outcome.seed for result in results if result.outcome.failure)
    print(
        f"{len(results) - len(failed)} of {len(results)} seeds passed, with"
        f" {sum(result.cpu_s for result in results):.0f} s of CPU"
    )
    if failed:
        print("FAILED:", *failed)
    missing = sorted(STEPS.keys() - {*counts, *without}) if counts.total() >= LONG_RUN_STEPS else []
    if missing:
        print("FAILED: these steps never occurred:", *missing)
    return 1 if failed or missing else 0
