"""Whether the broker's process can do its work, and what prevents it."""

from __future__ import annotations

import asyncio
from typing import Final

from magnetar.errors import MagnetarError
from metadata.bookies import BookieDirectory
from metadata.cluster import read_cluster
from metadata.store import MetadataStore
from tenants.resolver import PolicyResolver

METADATA_PATIENCE_S: Final = 2.0
"""How long the metadata store may take to answer before the broker is not ready."""


class BrokerHealth:
    """Can be asked before the broker has started."""

    def __init__(
        self, store: MetadataStore, resolver: PolicyResolver, bookies: BookieDirectory,
        warning: str = "",
    ) -> None:
        self.warning = warning
        self._store = store
        self._resolver = resolver
        self._bookies = bookies

    async def metadata_problem(self) -> str:
        """Why nobody can look up or make a topic; empty when the metadata answer."""
        try:
            async with asyncio.timeout(METADATA_PATIENCE_S):
                await read_cluster(self._store)
        except TimeoutError:
            return f"the metadata do not answer within {METADATA_PATIENCE_S:g} s"
        except MagnetarError as error:
            return f"the metadata do not answer: {error}"
        return ""

    async def storage_problem(self) -> str:
        """Why new messages cannot be stored with the cluster's policies; empty when they can."""
        try:
            needed = (await self._resolver.of_cluster()).ack_quorum
        except MagnetarError as error:
            return f"the cluster's policies cannot be read: {error}"
        writable = len(self._bookies.writable())
        if writable >= needed:
            return ""
        text = f"{needed} bookies must take a message, and {writable} do"
        why = self._bookies.why_read_only()
        return f"{text}; {why}" if why else text
