"""Lists the ledgers to which each incarnation of a broker has spilled messages from its memory."""

from contextlib import suppress

from magnetar.errors import NotEmpty, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import create_settled, delete_settled
from metadata.store import MetadataStore, child_names


class SpilledLedgers:
    """The list of spilled ledgers, which no topic's record has. Each call raises MetadataError."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def add(self, incarnation: str, ledger_id: LedgerId) -> None:
        await create_settled(self._store, paths.spilled_ledger(incarnation, ledger_id), b"")

    async def remove(self, incarnation: str, ledger_id: LedgerId) -> None:
        """Remove a ledger from the list, if it is there."""
        with suppress(NotFound):
            await delete_settled(self._store, paths.spilled_ledger(incarnation, ledger_id))

    async def forget(self, incarnation: str) -> None:
        """Remove an incarnation, unless it still has ledgers."""
        with suppress(NotFound, NotEmpty):
            await delete_settled(self._store, paths.spilled_by(incarnation))

    async def incarnations(self) -> list[str]:
        return [*map(paths.decode_name, await child_names(self._store, paths.SPILLED))]

    async def of(self, incarnation: str) -> list[LedgerId]:
        """Return an incarnation's ledgers. Some may not exist yet, or no longer."""
        names = await child_names(self._store, paths.spilled_by(incarnation))
        return [LedgerId(int(name)) for name in names]

    async def all(self) -> set[LedgerId]:
        """Return the ledgers of all incarnations."""
        return {one for name in await self.incarnations() for one in await self.of(name)}
