"""Asks a custom authorization provider, with a cache and limits."""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Final

from cachetools import TTLCache

from broker.access.authenticator import LOG_INTERVAL_S
from broker.access.rules import Need, Resource
from broker.api.requests import Principal
from broker.settings import AuthenticationLimits
from magnetar.authorization import AccessRequest, Action, AuthorizationProvider
from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.errors import ConnectionFailed
from magnetar.runtime.clock import Clock

_ACTIONS: Final[dict[Need, Action]] = {
    Need.USE: "use",
    Need.PRODUCE: "produce",
    Need.CONSUME: "consume",
    Need.TENANT: "admin",
}
_log = logging.getLogger(__name__)


class Authorizer:
    def __init__(
        self, name: str, provider: AuthorizationProvider, limits: AuthenticationLimits, clock: Clock
    ) -> None:
        self.name = name
        self._provider = provider
        self._limits = limits
        self._cache = TTLCache[AccessRequest, bool | None](
            limits.cached, limits.cache_s, clock.monotonic_s
        )
        self._calls: SharedCalls[AccessRequest, bool | None] = SharedCalls()
        self._pending = 0
        self._logged = TTLCache[str, None](1, LOG_INTERVAL_S, clock.monotonic_s)

    async def decide(
        self, principal: Principal, need: Need, operation: str, resource: Resource
    ) -> bool | None:
        """Return the provider's decision, or None if it has none. Raises ConnectionFailed."""
        request = AccessRequest(
            role=principal.role,
            groups=principal.groups,
            action=_ACTIONS[need],
            operation=operation,
            tenant=resource.tenant,
            namespace=resource.namespace,
            topic=resource.topic,
            subscription=resource.subscription,
        )
        with suppress(KeyError):
            return self._cache[request]
        return await self._calls.join(request, partial(self._ask, request))

    async def _ask(self, request: AccessRequest) -> bool | None:
        limits = self._limits
        if self._pending >= limits.pending:
            raise self._failed(
                f"{limits.pending:,} checks are in progress (setting authentication.pending)"
            )
        self._pending += 1
        try:
            async with asyncio.timeout(limits.timeout_s):
                decision = await self._provider.authorize(request)
            if not isinstance(decision, bool | None):
                raise TypeError("an authorization provider must return True, False or None")
        except TimeoutError:
            raise self._failed(
                f"no response within {limits.timeout_s:g} s (setting authentication.timeout_s)"
            ) from None
        except Exception as error:
            raise self._failed("see the broker's log", error) from error
        finally:
            self._pending -= 1
        self._cache[request] = decision
        return decision

    def _failed(self, reason: str, cause: Exception | None = None) -> ConnectionFailed:
        if self.name not in self._logged:
            self._logged[self.name] = None
            _log.error(
                "cannot ask %s for a permission: %s", self.name, cause or reason, exc_info=cause
            )
        return ConnectionFailed(f"cannot check the permission now: {reason}; try again")
