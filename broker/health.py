"""Whether the broker's process can do its work, and what prevents it."""

from __future__ import annotations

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
"""How long the metadata store may take to answer before the broker is not ready."""
LINK_CHECK_S: Final = 2.0


class BrokerHealth:
    """Can be asked before the broker has started."""

    def __init__(
        self,
        store: MetadataStore,
        resolver: PolicyResolver,
        bookies: BookieDirectory,
        warning: str = "",
    ) -> None:
        self.warning = warning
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
        """Report the bookies that two checks in a row found unreachable; one check also finds
        those that have just restarted. Runs until it is cancelled."""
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
        """Which running bookies this broker cannot connect to; empty if there are none."""
        names = ", ".join(self._unreachable)
        return names and f"this broker cannot connect to these bookies: {names}"

    async def metadata_problem(self) -> str:
        """Why nobody can look up or make a topic; empty when the metadata answer."""
        try:
            async with asyncio.timeout(METADATA_TIMEOUT_S):
                await read_cluster(self._store)
        except TimeoutError:
            return f"the metadata do not answer within {METADATA_TIMEOUT_S:g} s"
        except MagnetarError as error:
            return f"the metadata do not answer: {error}"
        return ""

    async def storage_problem(self) -> str:
        """Why new messages cannot be stored with the cluster's policies; empty when they can."""
        try:
            needed = (await self._resolver.of_cluster()).ack_quorum
        except MagnetarError as error:
            return f"the cluster's policies cannot be read: {error}"
        writable = sum(one.bookie_id not in self._unreachable for one in self._bookies.writable())
        if writable >= needed:
            return ""
        text = f"{needed} bookies must take a message, and {writable} do"
        why = self._bookies.why_read_only()
        return f"{text}; {why}" if why else text
