"""The entry point for administration requests, shared by all protocol handlers."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from typing import NamedTuple

from broker.access.audit import audited
from broker.access.context import acting_as
from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.service.administration.definitions.importer import DefinitionsImporter
from broker.service.administration.operation import Checks, Declared, operation_of
from broker.service.administration.operations import AdministrationApi
from broker.service.broker import Broker
from broker.topic.rates.byte_budget import ByteBudget
from magnetar.errors import NotOwner


class AuditEntry(NamedTuple):
    """The description of a change in the audit log. It must not contain secrets."""

    action: str
    body: str = ""


class Administration:
    """Limits, times out, authorizes and audits every administration request of a broker."""

    def __init__(
        self, broker: Broker, api: AdministrationApi, importer: DefinitionsImporter
    ) -> None:
        self._broker = broker
        self._api = api
        self._importer = importer
        self._limits = broker.settings.limits.administration
        self._calls = 0
        self._shares = ByteBudget(self._limits.calls)

    @asynccontextmanager
    async def request(
        self,
        principal: Principal,
        operation: Declared,
        resource: Resource | Callable[[], Awaitable[Resource]],
        *,
        audit: AuditEntry | Callable[[], Awaitable[AuditEntry | None]] | None,
        timeout_s: float | None = None,
    ) -> AsyncIterator[AdministrationApi]:
        """Authorize a request, and run the body of the `async with` on behalf of `principal`.

        Args:
            principal: The authenticated caller.
            operation: The method that the request is for. Any other change that the body makes is
                authorized when it is made.
            resource: The target of the operation. Pass a coroutine function to parse it from the
                request under the call limit and the timeout.
            audit: The entry for the audit log, or None if the request changes nothing. Pass a
                coroutine function to read the rest of the request only after it is authorized.
            timeout_s: The client's own timeout. It can only shorten the configured one.

        Raises:
            NotOwner: Too many requests are in progress, counted over all protocols.
            Unauthorized: The principal may not do the operation.
            TimeoutError: The request took too long, and its outcome is unknown.
        """
        if timeout_s is None or timeout_s > self._limits.timeout_s:
            timeout_s = self._limits.timeout_s
        with self._counted():
            async with asyncio.timeout(timeout_s):
                # Only the large body of an import names its resources.
                if operation_of(operation) == operation_of(DefinitionsImporter.run):
                    with acting_as(principal):
                        await self._importer.authorize()
                target = await resource() if callable(resource) else resource
                checks = Checks(principal, self._broker.permit)
                await checks.require(operation, target)
                with self._within_share(principal.tenant or target.tenant):
                    entry = await audit() if callable(audit) else audit
                    logged = audited(principal, *entry) if entry else nullcontext()
                    with acting_as(principal), checks.applied(), logged:
                        yield self._api

    def _within_share(self, tenant: str) -> AbstractContextManager[None]:
        if not self._shares.has_room(tenant, (), 1):
            raise NotOwner(
                f"limit of administration calls reached for {Resource(tenant)} (its share of"
                f" {self._limits.calls:,} per broker; setting administration.calls); try another"
                " broker"
            )
        return self._shares.holding(tenant, 1)

    @contextmanager
    def _counted(self) -> Iterator[None]:
        if self._calls >= self._limits.calls:
            raise NotOwner(
                f"limit of administration calls reached ({self._limits.calls:,} per broker; setting"
                " administration.calls); try another broker"
            )
        self._calls += 1
        try:
            yield
        finally:
            self._calls -= 1
