"""Finds and deletes orphaned ledgers (R21).

A ledger is orphaned if no topic lists it. The broker that created the ledger may be about to add it
to a topic. An orphan is deleted only when that is no longer possible.
"""

from dataclasses import replace
from typing import Final

from ledger.repair.assembly import RepairParts
from magnetar.errors import InvalidFrame, LedgerError, LedgerNotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.brokers import decode_broker
from metadata.ledgers import ADOPTED_PROPERTIES, STATE_PROPERTIES, LedgerMetadata, LedgerState
from metadata.registration import Registrations, session_of
from metadata.restorations import Restorations, RestorationsRecord
from metadata.unclaimed_ledgers import UnclaimedLedgers

ORPHAN_AFTER_MS: Final = 600_000
"""The minimum age at which a ledger without a topic counts as an orphan.

A younger ledger may be about to be added to its topic.
"""


class Orphans:
    """Decides whether to delete orphans, which are ledgers that no topic lists.

    The order of calls matters: list the ledgers, call `note_creators`, and then read the topics.
    This way, a ledger is never deleted while its broker can still add it to a topic.
    """

    def __init__(self, parts: RepairParts, *, repair: bool, discard: bool) -> None:
        """Create a checker for orphans, which are ledgers that no topic lists.

        If `repair` is true, empty orphans and unfinished snapshots are deleted. If `discard` is
        also true, other orphans with entries are deleted too.
        """
        self._parts = parts
        self._repair = repair
        self._discard = discard
        self._old_ms = parts.clock.wall_ms() - ORPHAN_AFTER_MS
        self._broker_by_session: dict[str, str] = {}
        self.deleted = 0
        self.harmless: set[LedgerId] = set()
        """The orphans that an ordinary kill leaves, and that `repair` would delete."""

    async def note_creators(self) -> None:
        """Remember the metadata sessions of the running brokers.

        Ledgers created in these sessions are never deleted as orphans, because their brokers may
        still add the ledgers to topics.
        """
        for value in (await Registrations(self._parts.store).values(paths.BROKERS)).values():
            self._broker_by_session[session_of(value)] = decode_broker(value).broker_id

    async def settle(self, ledger_id: LedgerId) -> str | None:
        """Delete a ledger that belongs to no topic, if the deletion is allowed and safe.

        If the ledger is kept, returns the reason for the operator. Returns None if the ledger no
        longer exists, is harmless, or is too new to count as an orphan.
        """
        try:
            return await self._settle(ledger_id)
        except LedgerNotFound:
            return None
        except (LedgerError, InvalidFrame) as error:
            return str(error)

    async def _settle(self, ledger_id: LedgerId) -> str | None:
        metadata, _ = await self._parts.records.get(ledger_id)
        restorations = await self._restorations()
        is_unlisted_by_restore = not metadata.properties and restorations.may_lack(ledger_id)
        if metadata.created_ms >= self._old_ms and not is_unlisted_by_restore:
            return None
        if metadata.properties == ADOPTED_PROPERTIES:
            return "finish its adoption with `magnetar admin ledgers adopt` or `drop`"
        if broker := self._broker_by_session.get(metadata.creator_session):
            return f"it can be deleted once broker {broker} has restarted"
        if not self._repair:
            is_empty = (await self._parts.ledgers.preview(ledger_id)).last_entry < 0
            if (is_empty or _is_snapshot(metadata)) and await self._follows_restores(ledger_id):
                self.harmless.add(ledger_id)
                return None
            return "--repair deletes it if it is empty"
        # Only recovery finds the true end, also on bookies that restored metadata forgot (R8).
        if (
            not self._discard
            and (await self._parts.ledgers.recover(ledger_id)).last_entry >= 0
            and not (_is_snapshot(metadata) and await self._follows_restores(ledger_id))
        ):
            if is_unlisted_by_restore:
                await self._make_unclaimed(ledger_id)
                return "it is now in `magnetar admin ledgers unclaimed`; adopt or drop it"
            return "see its entries with `magnetar ledger read`; --discard-orphans deletes them"
        await self._parts.ledgers.delete(ledger_id)
        self.deleted += 1
        return None

    async def _restorations(self) -> RestorationsRecord:
        return await Restorations(self._parts.store).read()

    async def _make_unclaimed(self, ledger_id: LedgerId) -> None:
        """Let an operator adopt a ledger that a backup has, but whose topic listed it later."""
        await UnclaimedLedgers(self._parts.store).report(ledger_id)
        metadata, version = await self._parts.records.get(ledger_id)
        await self._parts.records.update(replace(metadata, properties=ADOPTED_PROPERTIES), version)

    async def _follows_restores(self, ledger_id: LedgerId) -> bool:
        """Return whether no restore can have undone the write that listed the ledger.

        Call it after a request to the bookies, because they record a restore before they respond.
        """
        return ledger_id >= (await self._restorations()).end


def _is_snapshot(orphan: LedgerMetadata) -> bool:
    """A state ledger takes nothing but a snapshot until its topic lists it (M4)."""
    return orphan.properties == STATE_PROPERTIES and orphan.state is not LedgerState.CLOSED
