"""For whom a broker acts, so that other brokers learn it when a call is passed on."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final, NamedTuple

from broker.access.control import AccessControl
from broker.api import SYSTEM, Principal

current_principal: Final[ContextVar[Principal]] = ContextVar("current_principal", default=SYSTEM)


class OnBehalf(NamedTuple):
    """The `Authentication` of an SDK client inside a broker."""

    access: AccessControl
    principal: Principal

    async def header(self) -> str:
        return self.access.passed_on(self.principal)
