"""Imports a document of definitions on behalf of the current principal."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from broker.access.audit import audited
from broker.access.context import require_principal
from broker.service.administration.definitions.plan import (
    AT_ONCE,
    Phase,
    Plan,
    Services,
    Step,
    reworded,
    run_steps,
)
from broker.service.administration.definitions.reader import read_definitions
from broker.service.administration.definitions.values import Definitions
from magnetar.errors import MagnetarError, NotSupported
from magnetar.topic import DEFAULT_TENANT
from metadata.levels import PATTERN_PERMISSIONS

INCOMPLETE: Final = "the import is incomplete, and it is safe to import again"


class Outcome(NamedTuple):
    """What an import covers, and how many of its changes were left for the next call."""

    definitions: Definitions
    remaining: int


class DefinitionsImporter:
    """Checks a whole document, and then creates what is missing. Repeating that is safe."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._clock = services.broker.clock

    async def run(
        self,
        document: object,
        *,
        vhosts: Mapping[str, str] | None = None,
        into: str = "",
        dry_run: bool = False,
        is_strict: bool = False,
        is_continued: bool = False,
        max_s: float = math.inf,
    ) -> Outcome:
        """Import a parsed document. After `max_s`, it leaves the changes to the next call.

        See `read_definitions` for `vhosts` and `into`, and `Plan` for `is_strict`. A call that
        `is_continued` does not check all items first. An error says whether anything was changed.
        """
        end_s = self._clock.monotonic_s() + max_s
        try:
            if self._services.broker.parts.site.level() < PATTERN_PERMISSIONS:
                raise NotSupported(
                    "cannot import during an upgrade, because older brokers would ignore policies"
                    " and permissions; try again ten minutes after all brokers were upgraded"
                )
            tenant = require_principal().tenant or DEFAULT_TENANT
            definitions = read_definitions(document, tenant, vhosts or {}, into)
            await (plan := Plan(self._services, definitions, is_strict=is_strict)).make()
            if not is_continued:
                await plan.check()
        except MagnetarError as error:
            state = INCOMPLETE if is_continued else "nothing was changed"
            raise reworded(error, f"{error}; {state}") from error
        if is_continued:  # a long planning must not leave it without time for changes
            end_s = self._clock.monotonic_s() + max_s
        return Outcome(definitions, 0 if dry_run else await self._apply(plan, end_s))

    async def _apply(self, plan: Plan, end_s: float) -> int:
        total, started = sum(map(len, plan.steps.values())), 0

        def in_time(phase: Phase) -> Iterator[Step]:
            nonlocal started
            for step in plan.steps[phase]:
                if started and self._clock.monotonic_s() >= end_s:
                    return
                started += 1
                yield step if phase in (Phase.QUEUES, Phase.BINDINGS) else _with_audit(step)

        try:
            for phase in Phase:
                await run_steps(in_time(phase), 1 if phase is Phase.LATE_POLICIES else AT_ONCE)
        except MagnetarError as error:
            raise reworded(error, f"{error}; {INCOMPLETE}") from error
        return total - started


def _with_audit(step: Step) -> Step:
    async def call() -> None:
        with audited(require_principal(), f"import of {step.what}"):
            await step.call()

    return Step(step.what, call)
