"""Imports a document of definitions on behalf of the current principal."""

import asyncio
import math
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from broker.access.audit import audited
from broker.access.context import require_principal
from broker.access.rules import Resource
from broker.service.administration.definitions.plan import (
    AT_ONCE,
    ImportPlan,
    ImportStep,
    Phase,
    about,
    reworded,
    run_steps,
)
from broker.service.administration.definitions.reader import read_definitions
from broker.service.administration.definitions.services import Services
from broker.service.administration.definitions.values import Definitions
from broker.service.administration.limits import REQUEST_BYTES
from broker.service.administration.operation import changes, reads
from magnetar.errors import MagnetarError, NotOwner, ResourceNotFound
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT
from serverlib.json_values import parse_json

INCOMPLETE: Final = "the import is incomplete, and it is safe to import again"
MAX_VALUES: Final = 3_000_000
"""An export of RabbitMQ reaches the limit on bytes before this one."""
MAX_LARGE_DOCUMENTS: Final = 2

_THREAD: Final = ThreadPoolExecutor(1, "definitions")


async def off_loop[Result](convert: Callable[[], Result]) -> Result:
    """Convert a document on a thread, after all earlier ones."""
    return await asyncio.get_running_loop().run_in_executor(_THREAD, convert)


class ImportProgress(NamedTuple):
    """What an import covers, and how many of its changes were left for the next call."""

    definitions: Definitions
    remaining: int


class DefinitionsImporter:
    """Checks a whole document, and then creates what is missing. Repeating that is safe."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._clock = services.broker.clock
        self._large_documents = 0

    @reads("definitions.import")
    async def authorize(self) -> None:
        """Refuse a caller that could import nothing, whatever its document has."""
        principal = require_principal()
        broker = self._services.broker
        tenants = self._services.tenants
        await broker.permit(principal, "definitions.import", Resource())
        if await broker.access.allows(principal, "tenants.create", Resource()):
            return
        for tenant in (principal.tenant,) if principal.tenant else await tenants.list_tenants():
            if await broker.access.allows(principal, "namespaces.create", Resource(tenant)):
                return
            with suppress(ResourceNotFound):  # it was deleted meanwhile
                for namespace in await tenants.list_namespaces(tenant):
                    resource = Resource.named(namespace=namespace)
                    if await broker.access.allows(principal, "exchanges.list", resource):
                        return
        with about(
            "an import needs a permission in each of its namespaces, and nothing was changed"
        ):
            default = Resource(principal.tenant or DEFAULT_TENANT, DEFAULT_NAMESPACE)
            await broker.access.check(principal, "exchanges.list", default)

    @contextmanager
    def admitted(self, size_bytes: int) -> Iterator[None]:
        """Count a document while it is in memory. Raises NotOwner if too many are."""
        is_large = size_bytes > REQUEST_BYTES
        if is_large and self._large_documents >= MAX_LARGE_DOCUMENTS:
            raise NotOwner(
                f"limit of large imports reached ({MAX_LARGE_DOCUMENTS} at a time per broker); try"
                " again, or use another broker"
            )
        self._large_documents += is_large
        try:
            yield
        finally:
            self._large_documents -= is_large

    @changes("definitions.import")
    async def run(
        self,
        document: bytes | str,
        *,
        vhosts: Mapping[str, str] | None = None,
        into: str = "",
        dry_run: bool = False,
        is_strict: bool = False,
        is_continued: bool = False,
        max_s: float = math.inf,
    ) -> ImportProgress:
        """Import a JSON document. After `max_s`, it leaves the changes to the next call.

        `read_definitions` explains `vhosts` and `into`, and `ImportPlan` `is_strict`. A call that
        `is_continued` does not check all items first. An error says whether anything was changed.
        """
        end_s = self._clock.monotonic_s() + max_s
        try:
            tenant = require_principal().tenant or DEFAULT_TENANT
            max_items = self._services.broker.settings.exchanges.max_items
            definitions = await off_loop(
                lambda: read_definitions(
                    parse_json(document, MAX_VALUES), tenant, vhosts or {}, into, max_items
                )
            )
            await (plan := ImportPlan(self._services, definitions, is_strict=is_strict)).make()
            if not is_continued:
                await plan.check()
                await plan.describe()
        except MagnetarError as error:
            state = INCOMPLETE if is_continued else "nothing was changed"
            raise reworded(error, f"{error}; {state}") from error
        if is_continued:  # a long planning must not leave it without time for changes
            end_s = self._clock.monotonic_s() + max_s
        return ImportProgress(definitions, 0 if dry_run else await self._apply(plan, end_s))

    async def _apply(self, plan: ImportPlan, end_s: float) -> int:
        total, started = sum(map(len, plan.steps.values())), 0

        def in_time(phase: Phase) -> Iterator[ImportStep]:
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


def _with_audit(step: ImportStep) -> ImportStep:
    async def call() -> None:
        with audited(require_principal(), f"import of {step.what}"):
            await step.call()

    return ImportStep(step.what, call)
