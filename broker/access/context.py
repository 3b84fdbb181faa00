"""The principal on whose behalf the current task works."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple

from broker.access.control import AccessControl
from broker.api.requests import Principal
from magnetar.errors import Unauthorized

current_principal: Final[ContextVar[Principal]] = ContextVar("current_principal")
"""The current task's principal.

There is no default, so an administrative call fails with Unauthorized if no principal was set.
"""


@contextmanager
def acting_as(principal: Principal) -> Iterator[None]:
    """Set the principal for the block, and for the tasks that the block starts."""
    token = current_principal.set(principal)
    try:
        yield
    finally:
        current_principal.reset(token)


def require_principal() -> Principal:
    """Return the current task's principal. Raises Unauthorized if none is set."""
    try:
        return current_principal.get()
    except LookupError:
        raise Unauthorized(
            "the administrative call has no principal; make it inside `Administration.request`"
        ) from None


class OnBehalf(NamedTuple):
    """The `Authentication` with which a broker's own SDK client acts on behalf of a principal."""

    access: AccessControl
    principal: Principal

    async def header(self) -> str:
        return self.access.forwarding_header(self.principal)


class ForCurrentPrincipal(NamedTuple):
    """The `Authentication` with which each call acts on behalf of its own task's principal."""

    access: AccessControl

    async def header(self) -> str:
        return self.access.forwarding_header(require_principal())
