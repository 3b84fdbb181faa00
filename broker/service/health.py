"""The health checks of a broker process."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from magnetar.errors import MagnetarError
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieDirectory
from metadata.cluster import read_cluster
from metadata.store import MetadataStore
from tenants.resolver import PolicyResolver

METADATA_TIMEOUT_S: Final = 2.0
"""The broker is not ready if the metadata store takes longer than this to respond."""
LINK_CHECK_S: Final = 2.0


class BrokerHealth:
    """Checks the metadata store and the bookies, even before the broker has started."""

    def __init__(
        self, store: MetadataStore, resolver: PolicyResolver, bookies: BookieDirectory
    ) -> None:
        self._store = store
        self._resolver = resolver
        self._bookies = bookies
        self._unreachable: tuple[BookieId, ...] = ()

    async def watch_links(
        self,
        check_links: Callable[[], set[BookieId]],
        report: Callable[[tuple[str, ...]], Awaitable[None]],
        clock: Clock,
    ) -> None:
        """Call `report` whenever the set of unreachable bookies changes, until cancelled.

        A bookie counts as unreachable only after two failed checks in a row, so that a quick
        restart is not reported.
        """
        failed: set[BookieId] = set()
        reported: tuple[BookieId, ...] | None = ()
        while True:
            await clock.sleep(LINK_CHECK_S)
            before, failed = failed, check_links()
            self._unreachable = tuple(sorted(before & failed))
            if self._unreachable != reported:
                reported = None  # a write that fails may have taken effect
                with suppress(MagnetarError):
                    await report(self._unreachable)
                    reported = self._unreachable

    @property
    def link_problem(self) -> str:
        """A warning that lists the bookies that are running but unreachable from this broker.

        Empty if there are none.
        """
        names = ", ".join(self._unreachable)
        return names and f"this broker cannot connect to these bookies: {names}"

    async def metadata_problem(self) -> str:
        """Return why the metadata store is unavailable, or "" if it responds."""
        try:
            async with asyncio.timeout(METADATA_TIMEOUT_S):
                await read_cluster(self._store)
        except TimeoutError:
            return f"the metadata store does not respond within {METADATA_TIMEOUT_S:g} s"
        except MagnetarError as error:
            return f"the metadata store does not respond: {error}"
        return ""

    async def storage_problem(self) -> str:
        """Return why messages cannot be stored, or "" if they can.

        Storing needs at least as many writable bookies as the cluster's ack quorum.
        """
        try:
            needed = (await self._resolver.of_cluster()).ack_quorum
        except MagnetarError as error:
            return f"the cluster's policies cannot be read: {error}"
        writable = sum(one.bookie_id not in self._unreachable for one in self._bookies.writable())
        if writable >= needed:
            return ""
        text = f"too few writable bookies: {needed} needed, {writable} available"
        why = self._bookies.why_read_only()
        return f"{text}; {why}" if why else text
