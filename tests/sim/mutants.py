"""Checks that the simulator finds known defects, each planted in a scratch copy of the tree.

    python -m tests.sim.mutants --jobs 2
    python -m tests.sim.mutants --only ack_before_sync --keep

Every mutant is a replacement of text that must match exactly once, so a change of the product
that moves the text fails loudly here. A mutant is found when one of the ordinary seeds fails;
that seed must pass without the mutant, and is printed with the first violation. The seed in
`mutant_seeds.json` is tried first. If it is stale, that is reported, and the seed that finds the
mutant replaces it. A mutant of `rare_mutants.py` must make its ordinary test fail instead. A run
that was stopped resumes, unless the source has changed.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest

from tests.sim import rare_mutants
from tests.sim.mutant_catalog import CATALOG, Mutant
from tests.sim.mutant_run import MutantRun, Verdict, add_options, choose, digest_of, update_json

ROOT = Path(__file__).resolve().parents[2]
KNOWN_SEEDS = Path(__file__).with_name("mutant_seeds.json")
PROGRESS = ROOT / "build" / "mutants" / "sim.json"
COPIED = (
    "serverlib",
    "metadata",
    "ledger",
    "bookie",
    "tenants",
    "broker",
    "server",
    "client/magnetar",
)
HELPERS = (
    "tests/client/entry/pulsar_batches.py",
    "tests/broker/protocols/mqtt/raw.py",
    "tests/broker/protocols/mqtt/specification.py",
)


def plant(mutant: Mutant, root: Path) -> str:
    """Apply the mutant's replacements below `root`. Return an error message, or "" on success."""
    for change in mutant.changes:
        path = root / change.file
        text = path.read_text() if path.exists() else ""
        count = text.count(change.old)
        if count != 1:
            return f"{change.file}: the text to replace occurs {count} times, not once"
        path.write_text(text.replace(change.old, change.new))
    return ""


def copy_tree(target: Path) -> None:
    """Copy the source with its bytecode, so that only mutated files are compiled again."""
    for name in COPIED:
        if (ROOT / name).exists():
            shutil.copytree(ROOT / name, target / name)
    (target / "tests").mkdir()
    (target / "tests" / "__init__.py").write_text("")
    shutil.copytree(
        ROOT / "tests" / "sim",
        target / "tests" / "sim",
        ignore=shutil.ignore_patterns("test_*"),
    )
    for name in HELPERS:
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, target / name)


def _run_in(root: Path, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
    environment = dict(
        os.environ,
        PYTHONHASHSEED="0",
        PYTHONPATH=f"{root}:{root / 'client'}",
        PYTHONDONTWRITEBYTECODE="",
    )
    return subprocess.run(
        command, cwd=root, env=environment, capture_output=True, text=True, check=False
    )


def _run_seeds(root: Path, first: int, count: int, workload: str) -> tuple[int, str] | None:
    """Return the first seed that fails below `root`, and its first violation."""
    command = [sys.executable, "-m", "tests.sim.run", "--jobs", "1", "--stop-at-first"]
    command += ["--seed", str(first), "--seeds", str(count)]
    if workload:
        command += ["--workload", workload]
    run = _run_in(root, command)
    if found := re.search(r"^seed (\d+) .*FAILED.*\n\s+(.*)", run.stdout, re.MULTILINE):
        return int(found[1]), found[2]
    if run.returncode:
        raise RuntimeError(f"the simulator does not run: {(run.stderr or run.stdout)[-600:]}")
    return None


@cache
def _fails_without_mutant(source: Path, seed: int, workload: str) -> bool:
    return _run_seeds(source, seed, 1, workload) is not None


def try_mutant(
    mutant: Mutant, source: Path, known_seed: int | None, options: argparse.Namespace
) -> Verdict:
    """Run the known seed, and then ordinary ones, on a mutated copy of `source` until one fails."""
    started_s = time.perf_counter()
    scratch = Path(tempfile.mkdtemp(prefix=f"mutant-{mutant.name}-"))
    failure = None
    stale_seed = None
    try:
        shutil.copytree(source, scratch, dirs_exist_ok=True)
        if problem := plant(mutant, scratch):
            return Verdict(f"CANNOT BE CHECKED: {problem}")
        if known_seed is not None:
            failure = _run_seeds(scratch, known_seed, 1, mutant.workload)
        if failure is None:
            stale_seed = known_seed
            first_seed = max(options.seed, mutant.min_seed)
            failure = _run_seeds(scratch, first_seed, options.seeds, mutant.workload)
    finally:
        if not options.keep:
            shutil.rmtree(scratch, ignore_errors=True)
    verdict = _judge(mutant, source, failure, time.perf_counter() - started_s)
    return replace(verdict, stale_seed=stale_seed)


def _judge(
    mutant: Mutant, source: Path, failure: tuple[int, str] | None, duration_s: float
) -> Verdict:
    if failure is None:
        return Verdict(f"NOT FOUND in {duration_s:.1f} s ({mutant.defect})")
    seed, violation = failure
    if _fails_without_mutant(source, seed, mutant.workload):
        return Verdict(f"CANNOT BE CHECKED: seed {seed} fails without the mutant too")
    return Verdict(f"found by seed {seed} in {duration_s:.1f} s: {violation[:110]}", seed=seed)


def try_test(mutant: Mutant, source: Path, test: str) -> Verdict:
    """Run an ordinary test on a copy of `source`, first without the mutant and then with it."""
    command = [sys.executable, "-m", "pytest", "--quiet", "--exitfirst", test]
    with tempfile.TemporaryDirectory(prefix=f"mutant-{mutant.name}-") as folder:
        scratch = Path(folder)
        shutil.copytree(ROOT / "tests", scratch / "tests")
        shutil.copy(ROOT / "pyproject.toml", scratch)
        shutil.copytree(source, scratch, dirs_exist_ok=True)
        if _run_in(scratch, command).returncode != pytest.ExitCode.OK:
            return Verdict(f"CANNOT BE CHECKED: {test} does not pass without the mutant")
        if problem := plant(mutant, scratch):
            return Verdict(f"CANNOT BE CHECKED: {problem}")
        if _run_in(scratch, command).returncode != pytest.ExitCode.TESTS_FAILED:
            return Verdict(f"NOT FOUND by {test} ({mutant.defect})")
    return Verdict(f"found by {test}", test=test)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_options(parser)
    parser.add_argument("--seeds", type=int, default=300, help="seeds tried on each mutant")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", action="store_true", help="keep the mutated copies")
    parser.add_argument(
        "--record",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="save the seeds that find them",
    )
    options = parser.parse_args(arguments)
    chosen = choose(CATALOG, options.only)
    known = json.loads(KNOWN_SEEDS.read_text())
    with tempfile.TemporaryDirectory(prefix="mutant-source-") as folder:
        source = Path(folder)
        copy_tree(source)
        run = MutantRun(PROGRESS, digest_of(source), options)

        def search(mutant: Mutant) -> Verdict:
            if test := rare_mutants.TESTS.get(mutant.name):
                return try_test(mutant, source, test)
            return try_mutant(mutant, source, known.get(mutant.name), options)

        for name, verdict in run.results(chosen, search):
            if options.record and verdict.seed not in (None, known.get(name)):
                update_json(KNOWN_SEEDS, name, verdict.seed)
    return run.summarize(chosen)


if __name__ == "__main__":
    sys.exit(main())
