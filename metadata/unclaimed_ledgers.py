"""Tracks unclaimed ledgers: ledgers that still exist on bookies but lost their metadata record
(R19).

A record is lost when the metadata is restored from a backup that is older than the ledger.
"""

import builtins
from contextlib import suppress
from enum import Enum

from magnetar.errors import AlreadyExists, BadVersion, NotFound
from magnetar.ids import BookieId, LedgerId
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.records import decode_field, decode_record, encode_record
from metadata.store import MetadataStore, child_names


class Claim(Enum):
    """An operator's decision to keep or delete a ledger whose record was lost in a metadata
    restore.
    """

    OPEN = "open"
    """There is no decision yet, so bookies keep the ledger."""
    DROPPED = "dropped"
    """An operator has decided to delete the ledger, so bookies delete it."""
    ADOPTING = "adopting"
    """A topic is about to get the ledger, so its object is kept. To bookies it is as if dropped."""


class UnclaimedLedgers:
    """Tracks the ledgers whose records were lost in a metadata restore.

    Bookies keep each of these ledgers until an operator decides whether to delete it.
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
        """Record that a bookie has reported all its unclaimed ledgers with ids lower than `below`.

        A ledger is unclaimed if the bookie stores it, but a metadata restore lost its record.
        """
        path, value = paths.bookie_report(bookie_id), encode_record({"below": below})
        try:
            await put_settled(self._store, path, value, (await self._store.get(path)).version)
        except NotFound:
            await create_settled(self._store, path, value)

    async def reported_below(self, bookie_id: BookieId) -> int:
        """Return the ledger id below which a bookie has reported all its unclaimed ledgers, or 0 if
        it has not finished a report.

        A ledger is unclaimed if the bookie stores it, but a metadata restore lost its record.
        """
        try:
            record = await self._store.get(paths.bookie_report(bookie_id))
        except NotFound:
            return 0
        return decode_field("bookie report", record.value, "below", int)

    async def list(self) -> builtins.list[LedgerId]:
        """Return the sorted ids of the ledgers that await an operator's decision after a metadata
        restore.
        """
        return [
            ledger_id for ledger_id, claim in (await self.claims()).items() if claim is Claim.OPEN
        ]

    async def claims(self) -> dict[LedgerId, Claim]:
        """Return the state of every ledger that was reported or decided, in the order of ids."""
        claims = {}
        for name in await child_names(self._store, paths.UNCLAIMED_LEDGERS):
            ledger_id = LedgerId(int(name, 16))
            value = (await self._store.get(paths.unclaimed_ledger(ledger_id))).value
            claims[ledger_id] = _decode_claim(value)
        return claims

    async def drop(self, ledger_id: LedgerId) -> None:
        """Record an operator's decision to delete a ledger whose record was lost in a metadata
        restore.

        Bookies delete the ledger only if it still has no record. Raises NotFound if another caller
        has already decided about the ledger.
        """
        await self._decide(ledger_id, _encode_claim(Claim.DROPPED))

    async def begin_adoption(self, ledger_id: LedgerId, now_ms: int) -> None:
        """Like `drop`, but the ledger's object is kept until `end_adoption` or `undo_drop`."""
        # Bookies of older releases know only two states, and ignore the other field.
        value = encode_record({"claim": Claim.DROPPED.value, "adopting_ms": now_ms})
        await self._decide(ledger_id, value)

    async def end_adoption(self, ledger_id: LedgerId) -> None:
        """Record that a topic lists the ledger."""
        path = paths.unclaimed_ledger(ledger_id)
        version = (await self._store.get(path)).version
        await put_settled(self._store, path, _encode_claim(Claim.DROPPED), version)

    async def reopen(self, ledger_id: LedgerId, before_ms: int) -> None:
        """Make the ledger unclaimed again, if an adoption that began before that time is open."""
        path = paths.unclaimed_ledger(ledger_id)
        record = await self._store.get(path)
        if 0 < decode_field("unclaimed ledger", record.value, "adopting_ms", int, 0) < before_ms:
            await put_settled(self._store, path, _encode_claim(Claim.OPEN), record.version)

    async def _decide(self, ledger_id: LedgerId, value: bytes) -> None:
        path = paths.unclaimed_ledger(ledger_id)
        record = await self._store.get(path)
        if _decode_claim(record.value) is not Claim.OPEN:
            raise NotFound(
                f"cannot drop ledger {ledger_id}: another command has already dropped it"
            )
        try:
            await put_settled(self._store, path, value, record.version)
        except BadVersion:
            raise NotFound(
                f"cannot drop ledger {ledger_id}: another command changed its status at the same"
                " time"
            ) from None

    async def undo_drop(self, ledger_id: LedgerId) -> None:
        """Withdraw an operator's decision to delete a ledger that has no metadata record. Bookies
        then keep the ledger until an operator decides again.
        """
        path = paths.unclaimed_ledger(ledger_id)
        version = (await self._store.get(path)).version
        await put_settled(self._store, path, _encode_claim(Claim.OPEN), version)

    async def give_up(self, ledger_id: LedgerId) -> None:
        """Allow bookies to delete a ledger whose metadata record is about to be deleted.

        After a metadata restore, bookies keep ledgers without a record, in case the restore lost
        the record. This call tells the bookies that the record is missing on purpose.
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
    if decode_record("unclaimed ledger", value).get("adopting_ms") is not None:
        return Claim.ADOPTING
    return decode_field("unclaimed ledger", value, "claim", Claim)
