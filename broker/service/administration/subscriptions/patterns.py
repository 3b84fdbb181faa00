"""Records the start time of each pattern subscription in the metadata store.

A pattern subscription consumes all topics whose names match a pattern.
"""

from broker.service.administration.operation import changes
from broker.service.administration.topics.listing import split_namespace
from magnetar.errors import NotFound, ResourceNotFound
from magnetar.runtime.clock import Clock
from metadata import paths
from metadata.store import MetadataStore
from metadata.subscriptions import PatternSubscriptions
from metadata.tenants import NamespaceRepository


class Patterns:
    """Stores the start times of pattern subscriptions, which consume topics by name pattern."""

    def __init__(self, store: MetadataStore, clock: Clock) -> None:
        self._namespaces = NamespaceRepository(store)
        self._records = PatternSubscriptions(store)
        self._clock = clock

    @changes("subscriptions.create")
    async def subscribe(self, namespace: str, pattern: str, subscription: str, member: str) -> int:
        """Store a pattern subscription if it is new, and return its start time in ms.

        Raises ResourceNotFound.
        """
        tenant, local = split_namespace(namespace)
        try:
            await self._namespaces.get(tenant, local)
        except NotFound:
            raise ResourceNotFound(f"namespace {namespace} does not exist") from None
        key = paths.key_of(pattern, subscription, member)
        return await self._records.begin(tenant, local, key, self._clock.wall_ms())

    @changes("subscriptions.delete")
    async def unsubscribe(
        self, namespace: str, pattern: str, subscription: str, member: str
    ) -> None:
        key = paths.key_of(pattern, subscription, member)
        await self._records.end(*split_namespace(namespace), key)
