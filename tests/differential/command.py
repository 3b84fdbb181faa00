"""Compare Magnetar with another system, on random steps.

    python -m tests.differential kafka --minutes 20
    python -m tests.differential rabbitmq --seed 17 --seeds 1
    python -m tests.differential kafka --record tests/differential/kafka/recorded/*.jsonl
    python -m tests.differential kafka --mutants

A difference that is not accepted is shrunk, and written to build/differential. To keep it as a
test, give the file a name that says what it shows, and move it to the system's folder `recorded`.
"""

import argparse
import asyncio
import json
import secrets
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from tests.differential import recordings
from tests.differential.differences import (
    Difference,
    accepted_in,
    comparable,
    differences,
    unlisted,
)
from tests.differential.kafka.subject import KAFKA
from tests.differential.mosquitto.subject import MOSQUITTO
from tests.differential.pulsar.subject import PULSAR
from tests.differential.rabbitmq.subject import RABBITMQ
from tests.differential.shrinking import shrink
from tests.differential.subject import WAITING, Observation, Server, Step, Subject
from tests.sim.mutants import ROOT, copy_tree, plant

SUBJECTS = {one.name: one for one in (KAFKA, RABBITMQ, MOSQUITTO, PULSAR)}
FINDINGS = ROOT / "build" / "differential"


@dataclass
class Comparison:
    """Runs steps against both servers, and counts the results."""

    subject: Subject
    reference: Server
    magnetar: Server
    counts: Counter[str] = field(default_factory=Counter)
    accepted_counts: Counter[str] = field(default_factory=Counter)
    kinds: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.accepted = accepted_in(self.subject.folder)

    async def compare(self, steps: Sequence[Step]) -> tuple[list[Observation], list[Difference]]:
        """Return the reference's observations, and all differences from them."""
        run = self.subject.run
        if not self.subject.needs_hints:
            servers = self.reference, self.magnetar
            expected, found = await asyncio.gather(*(run(one, steps) for one in servers))
            return expected, differences(steps, expected, found)
        expected = await run(self.reference, steps)
        found = await run(replace(self.magnetar, hints=expected), steps)
        if unlisted(differences(steps, expected, found), self.accepted):
            # The reference had no hints, and may have been observed too early.
            expected = await run(replace(self.reference, hints=found), steps)
        return expected, differences(steps, expected, found)

    async def try_seed(self, seed: int) -> Difference | None:
        """Return the first difference that is not accepted."""
        steps = self.subject.steps_of(seed)
        _, found = await self.compare(steps)
        found = comparable(found, self.accepted)
        new = unlisted(found, self.accepted)
        self.counts.update(seeds=1, steps=len(steps), failed=int(bool(new)))
        self.counts.update(waited=int(any(map(self.subject.waits, steps))))
        self.accepted_counts.update(x.title for x in self.accepted if any(map(x.covers, found)))
        return new[0] if new else None

    async def report(self, seed: int, difference: Difference, shrinks: bool) -> None:
        """Print and store a difference, unless one of its kind was reported before."""
        if difference.kind in self.kinds:
            print(f"seed {seed} FAILED again: {difference.kind}", flush=True)
            return
        self.kinds.add(difference.kind)

        async def differs(steps: list[Step]) -> bool:
            found = unlisted((await self.compare(steps))[1], self.accepted)
            return any(x.kind == difference.kind and x.number == len(steps) - 1 for x in found)

        steps = self.subject.steps_of(seed)[: difference.number + 1]
        if shrinks:
            print(f"seed {seed} is being shrunk: {difference}", flush=True)
            waits = any(map(self.subject.waits, steps))
            steps = await (shrink(steps, differs, 6) if waits else shrink(steps, differs))
        expected, found = await self.compare(steps)
        FINDINGS.mkdir(parents=True, exist_ok=True)
        recordings.write(path := FINDINGS / f"{self.subject.name}-{seed}.jsonl", steps, expected)
        lines = [f"seed {seed} FAILED, see {path.relative_to(ROOT)}"]
        lines += (f"    {json.dumps(step):.400}" for step in steps[-(12 if shrinks else 1) :])
        again = unlisted(found, self.accepted)
        lines += (f"  {one}" for one in again[:8] or [f"not repeated: {difference}"])
        print("\n".join(lines), flush=True)


def _seeds(options: argparse.Namespace) -> Iterator[int]:
    deadline_s = time.monotonic() + 60 * options.minutes
    for number in range(1_000_000):
        if number >= options.seeds and time.monotonic() >= deadline_s:
            return
        yield options.seed + number


async def _run_seeds(comparison: Comparison, options: argparse.Namespace) -> bool:
    seeds = _seeds(options)

    async def work() -> None:
        for seed in seeds:
            if options.no_waits and any(
                map(comparison.subject.waits, comparison.subject.steps_of(seed))
            ):
                continue
            if difference := await comparison.try_seed(seed):
                await comparison.report(seed, difference, not options.no_shrinking)

    await asyncio.gather(*(work() for _ in range(options.jobs)))
    for title, count in comparison.accepted_counts.most_common():
        print(f"{count:6} seeds showed the accepted difference: {title}")
    print(
        "{seeds} seeds with {steps} steps, of which {waited} waited for retention or a timer;"
        " {failed} failed".format_map(comparison.counts)
    )
    return not comparison.counts["failed"]


async def _record(comparison: Comparison, paths: Sequence[Path]) -> bool:
    async def record(path: Path) -> bool:
        steps, _ = recordings.read(path)
        expected, found = await comparison.compare(steps)
        recordings.write(path, steps, expected)
        for one in (new := unlisted(found, comparison.accepted)):
            print(f"{path.stem}, step {one.number + 1}: {one}")
        return not new

    return all(await asyncio.gather(*map(record, paths)))


async def _find(
    comparison: Comparison, control: Comparison, waits: bool, options: argparse.Namespace
) -> str | None:
    """Return the first difference that only the mutant has."""
    seeds = _seeds(options)

    async def work() -> str | None:
        for seed in seeds:
            if any(map(control.subject.waits, control.subject.steps_of(seed))) != waits:
                continue
            if (found := await comparison.try_seed(seed)) and not await control.try_seed(seed):
                return f"found by seed {seed}, number {seed - options.seed + 1}: {found}"
        return None

    tasks = [asyncio.create_task(work()) for _ in range(options.jobs)]
    try:
        for task in asyncio.as_completed(tasks):
            if evidence := await task:
                return evidence
        return None
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _try_mutants(control: Comparison, folder: Path, options: argparse.Namespace) -> bool:
    subject, missed = control.subject, 0
    for mutant in subject.mutants:
        copy_tree(tree := folder / mutant.name)
        if problem := plant(mutant, tree):
            raise SystemExit(f"cannot plant {mutant.name}: {problem}")
        with subject.magnetar(tree / "run", tree) as server:
            evidence = asyncio.run(
                _find(
                    Comparison(subject, control.reference, server),
                    control,
                    mutant.workload == WAITING,
                    options,
                )
            )
        missed += not evidence
        print(f"{mutant.name:32} {evidence or f'NOT FOUND ({mutant.defect})'}", flush=True)
    return not missed


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("system", choices=SUBJECTS)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="the least number of seeds")
    parser.add_argument("--minutes", type=float, default=0, help="the least duration")
    parser.add_argument("--jobs", type=int, default=8, help="seeds that run at once")
    parser.add_argument("--no-shrinking", action="store_true")
    parser.add_argument(
        "--no-waits", action="store_true", help="skip seeds that wait for retention"
    )
    parser.add_argument("--record", type=Path, nargs="+", help="run these files, and rewrite them")
    parser.add_argument("--mutants", action="store_true", help="look for known faults")
    options = parser.parse_args()
    subject = SUBJECTS[options.system]
    with (
        tempfile.TemporaryDirectory(prefix="magnetar-differential-") as name,
        subject.reference(Path(name, "reference")) as reference,
        subject.magnetar(Path(name, "magnetar"), ROOT) as magnetar,
    ):
        comparison = Comparison(subject, reference, magnetar)
        if options.record:
            return int(not asyncio.run(_record(comparison, options.record)))
        print(f"seeds from {options.seed} on", flush=True)
        if options.mutants:
            return int(not _try_mutants(comparison, Path(name), options))
        return int(not asyncio.run(_run_seeds(comparison, options)))
