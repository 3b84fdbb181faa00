"""Tracks unclaimed ledgers (R19).

A ledger is unclaimed if bookies still store it after a metadata restore lost its record.
"""

from __future__ import annotations

from contextlib import suppress
from enum import Enum

from magnetar.errors import AlreadyExists, BadVersion, InvalidFrame, NotFound
from magnetar.ids import BookieId, LedgerId
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.records import RecordReader, encode_record
from metadata.store import MetadataStore, child_names


class Claim(Enum):
    """An operator's decision to keep or delete a ledger whose record was lost in a metadata
    restore.
    """

    OPEN = "open"
    """There is no decision yet, so bookies keep the ledger."""
    DROPPED = "dropped"
    """An operator dropped the ledger, so bookies delete it."""


class UnclaimedLedgers:
    """Tracks the ledgers whose records were lost in a metadata restore.

    Bookies keep each such ledger until an operator decides what to do with it.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def report(self, ledger_id: LedgerId) -> Claim:
        """Report a ledger whose record was lost in a metadata restore.

        Return the operator's decision, which tells the bookie whether to keep or delete the ledger.
        """
        path = paths.unclaimed_ledger(ledger_id)
        try:
            return _decode_claim((await self._store.get(path)).value)
        except NotFound:
            pass
        try:
            await create_settled(self._store, path, _encode_claim(Claim.OPEN))
        except AlreadyExists:
            return _decode_claim((await self._store.get(path)).value)
        return Claim.OPEN

    async def finish_reporting(self, bookie_id: BookieId, below: LedgerId) -> None:
        """Record that a bookie has reported all its unclaimed ledgers with ids less than `below`.

        A ledger is unclaimed if a metadata restore lost its record.
        """
        path, value = paths.bookie_report(bookie_id), encode_record({"below": below})
        try:
            await put_settled(self._store, path, value, (await self._store.get(path)).version)
        except NotFound:
            await create_settled(self._store, path, value)

    async def reported_below(self, bookie_id: BookieId) -> int:
        """Return the ledger id below which a bookie has reported all its unclaimed ledgers, or 0.

        A ledger is unclaimed if a metadata restore lost its record.
        """
        try:
            record = await self._store.get(paths.bookie_report(bookie_id))
        except NotFound:
            return 0
        return RecordReader("bookie report", record.value).number("below")

    async def list(self) -> list[LedgerId]:
        """Return the sorted ids of the unclaimed ledgers about which no operator has decided
        yet.
        """
        found = []
        for name in await child_names(self._store, paths.UNCLAIMED_LEDGERS):
            ledger_id = LedgerId(int(name, 16))
            value = (await self._store.get(paths.unclaimed_ledger(ledger_id))).value
            if _decode_claim(value) is Claim.OPEN:
                found.append(ledger_id)
        return found

    async def drop(self, ledger_id: LedgerId) -> None:
        """Record an operator's decision that bookies may delete an unclaimed ledger.

        Bookies delete it only if it has no metadata record. Raises NotFound if another caller has
        already decided about the ledger.
        """
        path = paths.unclaimed_ledger(ledger_id)
        record = await self._store.get(path)
        if _decode_claim(record.value) is not Claim.OPEN:
            raise NotFound(
                f"cannot drop ledger {ledger_id}: another command has already dropped it"
            )
        try:
            await put_settled(self._store, path, _encode_claim(Claim.DROPPED), record.version)
        except BadVersion:
            raise NotFound(
                f"cannot drop ledger {ledger_id}: another command changed its status at the same"
                " time"
            ) from None

    async def undo_drop(self, ledger_id: LedgerId) -> None:
        """Revert `drop`, so that bookies keep the ledger until an operator decides again."""
        path = paths.unclaimed_ledger(ledger_id)
        version = (await self._store.get(path)).version
        await put_settled(self._store, path, _encode_claim(Claim.OPEN), version)

    async def give_up(self, ledger_id: LedgerId) -> None:
        """Allow bookies to delete a ledger whose metadata record is about to be deleted.

        After a metadata restore, bookies keep ledgers that have no record, in case the restore lost
        the record. This call tells them that the deletion is intended.
        """
        try:
            await create_settled(
                self._store, paths.unclaimed_ledger(ledger_id), _encode_claim(Claim.DROPPED)
            )
        except AlreadyExists:
            with suppress(NotFound):
                await self.drop(ledger_id)


def _encode_claim(claim: Claim) -> bytes:
    return encode_record({"claim": claim.value})


def _decode_claim(value: bytes) -> Claim:
    text = RecordReader("unclaimed ledger", value).text("claim")
    try:
        return Claim(text)
    except ValueError:
        raise InvalidFrame(
            "invalid record of an unclaimed ledger: the field `claim` has the unknown value"
            f" {text!r}"
        ) from None
