"""Checks that the simulator finds known defects, each planted in a scratch copy of the tree.

    python -m tests.sim.mutants --jobs 2
    python -m tests.sim.mutants --only ack_before_sync --keep

Every mutant is a replacement of text that must match exactly once, so a change of the product
that moves the text fails loudly here. A mutant is found when one of the ordinary seeds fails;
that seed must pass without the mutant, and is printed with the first violation. The seed in
`mutant_seeds.json` is tried first, and `--record` updates that file.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from tests.sim.mutant_catalog import CATALOG, Mutant
from tests.sim.run import cpu_s

ROOT = Path(__file__).resolve().parents[2]
KNOWN_SEEDS = Path(__file__).with_name("mutant_seeds.json")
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
HELPERS = ("tests/client/entry/pulsar_batches.py", "tests/broker/protocols/mqtt/raw.py")


@dataclass(frozen=True)
class Verdict:
    """The result of running the simulator on one mutant."""

    mutant: Mutant
    seed: int | None
    evidence: str
    seconds: float
    broken: str = ""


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
        (target / name).parent.mkdir(parents=True)
        shutil.copy(ROOT / name, target / name)


def _run_seeds(root: Path, first: int, count: int, workload: str) -> tuple[int, str] | None:
    """Return the first seed that fails below `root`, and its first violation."""
    command = [sys.executable, "-m", "tests.sim.run", "--jobs", "1", "--stop-at-first"]
    command += ["--seed", str(first), "--seeds", str(count)]
    if workload:
        command += ["--workload", workload]
    environment = dict(
        os.environ,
        PYTHONHASHSEED="0",
        PYTHONPATH=f"{root}:{root / 'client'}",
        PYTHONDONTWRITEBYTECODE="",
    )
    run = subprocess.run(
        command, cwd=root, env=environment, capture_output=True, text=True, check=False
    )
    if found := re.search(r"^seed (\d+) .*FAILED.*\n\s+(.*)", run.stdout, re.MULTILINE):
        return int(found[1]), found[2]
    if run.returncode:
        raise RuntimeError(f"the simulator does not run: {(run.stderr or run.stdout)[-600:]}")
    return None


@cache
def _fails_without_mutant(seed: int, workload: str) -> bool:
    return _run_seeds(ROOT, seed, 1, workload) is not None


def try_mutant(mutant: Mutant, seeds: int, first_seed: int, keep: bool) -> Verdict:
    """Run ordinary seeds on a mutated copy until one fails."""
    started = time.perf_counter()
    scratch = Path(tempfile.mkdtemp(prefix=f"mutant-{mutant.name}-"))
    try:
        copy_tree(scratch)
        problem = plant(mutant, scratch)
        failure = None if problem else _run_seeds(scratch, first_seed, seeds, mutant.workload)
    finally:
        if not keep:
            shutil.rmtree(scratch, ignore_errors=True)
    if failure is not None and _fails_without_mutant(failure[0], mutant.workload):
        failure, problem = None, f"seed {failure[0]} fails without the mutant too"
    seed, evidence = failure or (None, "")
    return Verdict(mutant, seed, evidence, time.perf_counter() - started, problem)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--seeds", type=int, default=300, help="seeds tried on each mutant")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", help="names that contain one of these, by commas")
    parser.add_argument("--keep", action="store_true", help="keep the mutated copies")
    parser.add_argument("--record", action="store_true", help="save the seeds that find them")
    options = parser.parse_args()
    known = json.loads(KNOWN_SEEDS.read_text())
    wanted = (options.only or "").split(",")
    chosen = [m for m in CATALOG if any(part in m.name for part in wanted)]
    started = time.perf_counter()
    missed = 0

    def search(mutant: Mutant) -> Verdict:
        if mutant.name in known:
            verdict = try_mutant(mutant, 1, known[mutant.name], options.keep)
            if verdict.seed is not None or verdict.broken:
                return verdict
        return try_mutant(mutant, options.seeds, max(options.seed, mutant.min_seed), options.keep)

    with ThreadPoolExecutor(options.jobs) as pool:
        for done in as_completed([pool.submit(search, mutant) for mutant in chosen]):
            verdict = done.result()
            missed += verdict.seed is None
            _report(verdict)
            if options.record and verdict.seed is not None:
                known[verdict.mutant.name] = verdict.seed
                KNOWN_SEEDS.write_text(json.dumps(known, indent=2, sort_keys=True) + "\n")
    print(
        f"\n{len(chosen) - missed} of {len(chosen)} mutants found in "
        f"{time.perf_counter() - started:.1f} s ({cpu_s():.1f} s of CPU)"
    )
    return 1 if missed else 0


def _report(verdict: Verdict) -> None:
    name = f"{verdict.mutant.name:38}"
    if verdict.seed is not None:
        print(
            f"{name} found by seed {verdict.seed:4} in {verdict.seconds:5.1f} s: "
            f"{verdict.evidence[:110]}",
            flush=True,
        )
    elif verdict.broken:
        print(f"{name} CANNOT BE CHECKED: {verdict.broken}", flush=True)
    else:
        print(f"{name} NOT FOUND in {verdict.seconds:.1f} s ({verdict.mutant.defect})", flush=True)


if __name__ == "__main__":
    sys.exit(main())
