"""Ledgers that bookies have and restored metadata lacks (R19)."""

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
    """The decision about such a ledger."""

    OPEN = "open"
    """No decision yet, so bookies keep it."""
    DROPPED = "dropped"
    """An operator gave it up, so bookies delete it."""


class UnclaimedLedgers:
    """The list of these ledgers, with the decisions of operators."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def report(self, ledger_id: LedgerId) -> Claim:
        """List a ledger that a bookie has; returns the decision."""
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
        """Record that the bookie has reported all its ledgers below this id."""
        path, value = paths.bookie_report(bookie_id), encode_record({"below": below})
        try:
            await put_settled(self._store, path, value, (await self._store.get(path)).version)
        except NotFound:
            await create_settled(self._store, path, value)

    async def reported_below(self, bookie_id: BookieId) -> int:
        """See `finish_reporting`; 0 if it never has."""
        try:
            record = await self._store.get(paths.bookie_report(bookie_id))
        except NotFound:
            return 0
        return RecordReader("bookie report", record.value).number("below")

    async def list(self) -> list[LedgerId]:
        """Ledgers without a decision, ascending."""
        found = []
        for name in await child_names(self._store, paths.UNCLAIMED_LEDGERS):
            ledger_id = LedgerId(int(name, 16))
            value = (await self._store.get(paths.unclaimed_ledger(ledger_id))).value
            if _decode_claim(value) is Claim.OPEN:
                found.append(ledger_id)
        return found

    async def drop(self, ledger_id: LedgerId) -> None:
        """Let bookies delete the ledger once it has no metadata. Raises NotFound when somebody else
        decided first."""
        path = paths.unclaimed_ledger(ledger_id)
        record = await self._store.get(path)
        if _decode_claim(record.value) is not Claim.OPEN:
            raise NotFound(f"ledger {ledger_id} is not unclaimed any more")
        try:
            await put_settled(self._store, path, _encode_claim(Claim.DROPPED), record.version)
        except BadVersion:
            raise NotFound(f"ledger {ledger_id} is not unclaimed any more") from None

    async def undo_drop(self, ledger_id: LedgerId) -> None:
        """Undo `drop`, whose caller does not need the ledger after all."""
        path = paths.unclaimed_ledger(ledger_id)
        version = (await self._store.get(path)).version
        await put_settled(self._store, path, _encode_claim(Claim.OPEN), version)

    async def give_up(self, ledger_id: LedgerId) -> None:
        """Like `drop`, for a ledger that still has metadata, so that nobody claims it once they are
        deleted."""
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
        raise InvalidFrame(f"unknown claim {text!r} of a stored unclaimed ledger") from None
