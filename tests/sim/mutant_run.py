"""A run over the mutants of a catalog, which can be stopped and resumed.

A run tests one copy of the source. A result is stored with the digest of that copy, and counts
only for a later run with the same digest.
"""

import argparse
import hashlib
import json
import math
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from tests.sim.mutant_catalog import Mutant

WITHOUT_EFFECT = ("*.pyc", "test_*.py", "mutant_seeds.json")
"""The files of a copy that cannot change what a seed does."""


@dataclass(frozen=True)
class Verdict:
    """The result of the search for one mutant."""

    evidence: str
    seed: int | None = None
    """The seed that found it."""
    stale_seed: int | None = None
    """The recorded seed, if that no longer finds it."""
    test: str = ""
    """The ordinary test that found it. A resumed run repeats it, because no digest covers tests."""

    @property
    def is_found(self) -> bool:
        return self.seed is not None or bool(self.test)


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--only", default="", help="names that contain one of these, by commas")
    parser.add_argument(
        "--minutes", type=float, default=math.inf, help="start no further mutant after this time"
    )
    parser.add_argument("--restart", action="store_true", help="ignore the earlier results")


def choose[AnyMutant: Mutant](catalog: Sequence[AnyMutant], only: str) -> list[AnyMutant]:
    parts = only.split(",")
    for part in parts:
        if not any(part in mutant.name for mutant in catalog):
            raise SystemExit(f"no mutant has {part!r} in its name; see mutant_catalog.py")
    return [mutant for mutant in catalog if any(part in mutant.name for part in parts)]


def digest_of(tree: Path, *conditions: object) -> str:
    """Return a digest of the files, the interpreter, and whatever else a result depends on."""
    digest = hashlib.sha256(repr((sys.version, conditions)).encode())
    for path in sorted(tree.rglob("*")):
        if path.is_file() and not any(map(path.match, WITHOUT_EFFECT)):
            digest.update(path.relative_to(tree).as_posix().encode())
            digest.update(hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def update_json(path: Path, key: str, value: object) -> None:
    """Set one key of a file, which stays whole if the process is killed."""
    content = _read_json(path) | {key: value}
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_suffix(".draft")
    draft.write_text(json.dumps(content, indent=2, sort_keys=True) + "\n")
    draft.replace(path)


def _read_json(path: Path) -> dict[str, Any]:
    return json.loads(path.read_text()) if path.exists() else {}


@dataclass
class MutantRun:
    """Searches for the mutants that have not been found in this source yet."""

    progress_file: Path
    digest: str
    options: argparse.Namespace
    verdicts: dict[str, Verdict] = field(default_factory=dict)

    def results[AnyMutant: Mutant](
        self, mutants: Sequence[AnyMutant], search: Callable[[AnyMutant], Verdict]
    ) -> Iterator[tuple[str, Verdict]]:
        """Print and yield each name with its verdict, beginning with those that still count."""
        stored = {} if self.options.restart else _read_json(self.progress_file)
        remaining = []
        outdated = 0
        for mutant in mutants:
            result = stored.get(mutant.name)
            if result is None or result["verdict"]["seed"] is None:
                remaining.append(mutant)
            elif result["digest"] != self.digest:
                remaining.append(mutant)
                outdated += 1
            else:
                yield self._note(
                    mutant.name, Verdict(**result["verdict"]), "earlier, same source: "
                )
        if outdated:
            print(f"{outdated} earlier results are for other source or options, and do not count")
        # Oldest first, so that short runs reach every mutant although the source keeps changing.
        remaining.sort(key=lambda mutant: stored.get(mutant.name, {}).get("time_s", 0))
        for name, verdict in self._search_all(remaining, search):
            result = {"digest": self.digest, "time_s": time.time(), "verdict": asdict(verdict)}
            update_json(self.progress_file, name, result)
            yield self._note(name, verdict)

    def _search_all[AnyMutant: Mutant](
        self, mutants: Sequence[AnyMutant], search: Callable[[AnyMutant], Verdict]
    ) -> Iterator[tuple[str, Verdict]]:
        deadline_s = time.monotonic() + 60 * self.options.minutes

        def search_in_time(mutant: AnyMutant) -> Verdict | None:
            return search(mutant) if time.monotonic() < deadline_s else None

        pool = ThreadPoolExecutor(self.options.jobs)
        try:
            names = {pool.submit(search_in_time, mutant): mutant.name for mutant in mutants}
            for done in as_completed(names):
                if verdict := done.result():
                    yield names[done], verdict
        finally:
            pool.shutdown(cancel_futures=True)

    def _note(self, name: str, verdict: Verdict, origin: str = "") -> tuple[str, Verdict]:
        self.verdicts[name] = verdict
        stale = "" if verdict.stale_seed is None else f"STALE SEED {verdict.stale_seed}; "
        print(f"{name:38} {origin}{stale}{verdict.evidence}", flush=True)
        return name, verdict

    def summarize(self, mutants: Sequence[Mutant]) -> int:
        """Print the totals, and return the exit code, which is 0 only if all were found."""
        missed = [name for name, one in self.verdicts.items() if not one.is_found]
        stale = [name for name, one in self.verdicts.items() if one.stale_seed is not None]
        found = len(self.verdicts) - len(missed)
        print(f"\n{found} of {len(mutants)} mutants found")
        if stale:
            print(f"{len(stale)} had a stale seed: {', '.join(stale)}")
        if missed:
            print(f"{len(missed)} not found: {', '.join(missed)}")
        if left := len(mutants) - len(self.verdicts):
            print(f"{left} not tried yet; run the command again, without --restart, to resume")
        return 0 if found == len(mutants) else 1
