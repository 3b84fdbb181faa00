"""The interface between a broker and a custom authorization provider.

A Python distribution registers a provider as an entry point in the group `magnetar.authorization`.
With `--authorization-provider NAME=ARGUMENT`, the broker calls that entry point with the argument.
"""

from dataclasses import dataclass
from typing import Literal, Protocol, runtime_checkable

Action = Literal["use", "produce", "consume", "admin"]


@dataclass(frozen=True, slots=True)
class AccessRequest:
    """An authenticated client's request to do something within a tenant."""

    role: str
    groups: tuple[str, ...]
    """Additional roles whose permissions the client also has."""
    action: Action
    """The permission that the operation needs. `use` is what both producers and consumers need,
    such as a lookup, and `admin` is that of the tenant's administrators.
    """
    operation: str
    """The operation's name, such as `topics.produce` or `subscriptions.delete`."""
    tenant: str
    namespace: str = ""
    """The namespace's name within the tenant. It is empty if the request is about the tenant."""
    topic: str = ""
    """The topic's full name, never that of a partition."""
    subscription: str = ""


@runtime_checkable
class AuthorizationProvider(Protocol):
    """Decides about requests before the grants do. Superusers need no decision.

    The broker caches decisions, and limits the number and the duration of calls.
    """

    async def authorize(self, request: AccessRequest) -> bool | None:
        """Return True to allow the request, False to refuse it, or None to let the grants decide.

        This runs in the broker's event loop and must not block. If it raises an exception, the
        client gets a retryable error.
        """
