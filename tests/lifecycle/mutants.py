"""Check that the lifecycle test finds faults that Magnetar once had, from random seeds.

    python -m tests.lifecycle.mutants --jobs 2
    python -m tests.lifecycle.mutants --only renewal --seed 17

Each fault is put back into a scratch copy of the tree. It is found when a seed fails there with
the fault's symptom, and passes in this tree. The first seeds are short, and have only the kinds of
steps that the fault needs.
"""

from __future__ import annotations

import argparse
import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from tests.lifecycle.mutant_catalog import CATALOG, Mutant
from tests.lifecycle.steps import STEPS
from tests.sim.mutants import ROOT, copy_tree, plant

STEPS_PER_KIND = 2
"""The length of a short seed, for each kind of step that it has."""


def _run_seeds(
    root: Path, first: int, count: int, arguments: Sequence[str]
) -> tuple[int, int, str] | None:
    """Return the first seed that fails, the number of seeds until then, and the violation."""
    run = subprocess.run(
        [
            sys.executable,
            "-m",
            "tests.lifecycle",
            "--seed",
            str(first),
            "--seeds",
            str(count),
            "--stop-at-first",
            *arguments,
        ],
        cwd=root,
        capture_output=True,
        text=True,
        check=False,
        env=dict(os.environ, PYTHONPATH=f"{root}:{root / 'client'}", PYTHONDONTWRITEBYTECODE=""),
    )
    if found := re.search(r"^seed (\d+) FAILED\n\s+(.*)", run.stdout, re.MULTILINE):
        return int(found[1]), run.stdout.count(" passed in ") + 1, found[2]
    if run.returncode:
        raise RuntimeError(f"the test does not run in {root}: {(run.stderr or run.stdout)[-600:]}")
    return None


def try_mutant(options: argparse.Namespace, mutant: Mutant) -> tuple[bool, str]:
    """Return whether the mutant was found, and the evidence."""
    with tempfile.TemporaryDirectory(prefix=f"mutant-{mutant.name}-") as folder:
        scratch = Path(folder)
        copy_tree(scratch)
        for name in (
            "tests/lifecycle",
            "tests/bookie",
            "tests/broker",
            "tests/client",
            "tests/metadata",
            "tests/support",
            "demo",
        ):
            shutil.copytree(ROOT / name, scratch / name, dirs_exist_ok=True)
        shutil.copy(ROOT / "tests/memory_objects.py", scratch / "tests")
        if problem := plant(mutant, scratch):
            return False, f"CANNOT BE PLANTED: {problem}"
        ordinary = ["--sites", str(mutant.sites), "--patience", str(options.timeout_s)]
        short = [*ordinary, "--steps", str(STEPS_PER_KIND * len(mutant.steps))]
        short += ["--without", *(name for name in STEPS if name not in mutant.steps)]
        for kind, count, arguments in (
            ("short", options.short_seeds, short),
            ("ordinary", options.seeds, ordinary),
        ):
            if result := _search(mutant, scratch, options.seed, count, arguments):
                is_found, evidence = result
                return is_found, f"{kind} seeds: {evidence}"
        return False, f"NOT FOUND ({mutant.defect})"


def _search(
    mutant: Mutant, root: Path, first: int, count: int, arguments: Sequence[str]
) -> tuple[bool, str] | None:
    """Return what `try_mutant` does, or None if these seeds decide nothing."""
    left = count
    while left and (failure := _run_seeds(root, first, left, arguments)):
        seed, tried, violation = failure
        first = seed + 1
        left -= tried
        if (control := _run_seeds(ROOT, seed, 1, arguments)) is not None:
            return False, f"SEED {seed} FAILS WITHOUT THE MUTANT TOO: {control[2]}"
        if re.search(mutant.symptom, violation):
            return True, f"found by seed {seed}, number {count - left}: {violation[:160]}"
        print(f"{mutant.name:36} seed {seed} has another symptom: {violation[:160]}", flush=True)
    return None


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--short-seeds", type=int, default=20, help="max short seeds per mutant")
    parser.add_argument("--seeds", type=int, default=200, help="max ordinary seeds per mutant")
    parser.add_argument(
        "--seed",
        type=int,
        default=secrets.randbelow(10**9),
        help="the first seed; by default a random one",
    )
    parser.add_argument(
        "--patience",
        dest="timeout_s",
        type=float,
        default=30,
        help="seconds that a condition may take",
    )
    parser.add_argument("--only", default="", help="names that contain one of these, by commas")
    options = parser.parse_args()
    chosen = [one for one in CATALOG if any(part in one.name for part in options.only.split(","))]
    print(f"seeds from {options.seed} on", flush=True)
    found = 0
    with ThreadPoolExecutor(options.jobs) as pool:
        trials = {pool.submit(try_mutant, options, mutant): mutant for mutant in chosen}
        for trial in as_completed(trials):
            mutant, (is_found, evidence) = trials[trial], trial.result()
            found += is_found
            print(f"{mutant.name:36} {evidence}", flush=True)
    print(f"{found} of {len(chosen)} mutants found")
    return 0 if chosen and found == len(chosen) else 1


if __name__ == "__main__":
    sys.exit(main())
