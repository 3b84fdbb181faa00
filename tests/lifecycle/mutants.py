"""Check that the lifecycle test finds faults that Magnetar once had, from random seeds.

    python -m tests.lifecycle.mutants --jobs 2
    python -m tests.lifecycle.mutants --only renewal --seed 17

Each fault is put back into a scratch copy of the tree. It is found when a seed fails there with
the fault's symptom, and passes in this tree. The first seeds are short, and have only the kinds of
steps that the fault needs. A run that was stopped resumes, unless the source has changed.
"""

import argparse
import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.lifecycle.mutant_catalog import CATALOG, Mutant
from tests.lifecycle.steps import STEPS
from tests.sim.mutant_run import MutantRun, Verdict, add_options, choose, digest_of
from tests.sim.mutants import ROOT, copy_tree, plant

PROGRESS = ROOT / "build" / "mutants" / "lifecycle.json"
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


def _copy_source(target: Path) -> None:
    copy_tree(target)
    for name in (
        "tests/lifecycle",
        "tests/bookie",
        "tests/broker",
        "tests/client",
        "tests/metadata",
        "tests/support",
        "demo",
    ):
        shutil.copytree(ROOT / name, target / name, dirs_exist_ok=True)
    shutil.copy(ROOT / "tests/memory_objects.py", target / "tests")


def try_mutant(options: argparse.Namespace, source: Path, mutant: Mutant) -> Verdict:
    """Run short seeds, and then ordinary ones, on a mutated copy of `source`."""
    with tempfile.TemporaryDirectory(prefix=f"mutant-{mutant.name}-") as folder:
        scratch = Path(folder)
        shutil.copytree(source, scratch, dirs_exist_ok=True)
        if problem := plant(mutant, scratch):
            return Verdict(f"CANNOT BE PLANTED: {problem}")
        ordinary = ["--sites", str(mutant.sites), "--patience", str(options.timeout_s)]
        short = [*ordinary, "--steps", str(STEPS_PER_KIND * len(mutant.steps))]
        short += ["--without", *(name for name in STEPS if name not in mutant.steps)]
        for kind, count, arguments in (
            ("short", options.short_seeds, short),
            ("ordinary", options.seeds, ordinary),
        ):
            if verdict := _search(mutant, source, scratch, options.seed, count, arguments):
                return replace(verdict, evidence=f"{kind} seeds: {verdict.evidence}")
        return Verdict(f"NOT FOUND ({mutant.defect})")


def _search(
    mutant: Mutant, source: Path, root: Path, first: int, count: int, arguments: Sequence[str]
) -> Verdict | None:
    """Return None if these seeds decide nothing."""
    left = count
    while left and (failure := _run_seeds(root, first, left, arguments)):
        seed, tried, violation = failure
        first = seed + 1
        left -= tried
        if (control := _run_seeds(source, seed, 1, arguments)) is not None:
            return Verdict(f"SEED {seed} FAILS WITHOUT THE MUTANT TOO: {control[2]}")
        if re.search(mutant.symptom, violation):
            evidence = f"found by seed {seed}, number {count - left}: {violation[:160]}"
            return Verdict(evidence, seed=seed)
        print(f"{mutant.name:38} seed {seed} has another symptom: {violation[:160]}", flush=True)
    return None


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_options(parser)
    parser.add_argument("--short-seeds", type=int, default=20, help="max short seeds per mutant")
    parser.add_argument("--seeds", type=int, default=200, help="max ordinary seeds per mutant")
    parser.add_argument("--seed", type=int, help="the first seed; by default a random one")
    parser.add_argument(
        "--patience",
        dest="timeout_s",
        type=float,
        default=30,
        help="seconds that a condition may take",
    )
    options = parser.parse_args()
    chosen = choose(CATALOG, options.only)
    conditions = options.seed, options.short_seeds, options.seeds, options.timeout_s
    if options.seed is None:
        options.seed = secrets.randbelow(10**9)
    print(f"seeds from {options.seed} on", flush=True)
    with tempfile.TemporaryDirectory(prefix="mutant-source-") as folder:
        source = Path(folder)
        _copy_source(source)
        run = MutantRun(PROGRESS, digest_of(source, *conditions), options)
        list(run.results(chosen, partial(try_mutant, options, source)))
    return run.summarize(chosen)


if __name__ == "__main__":
    sys.exit(main())
