"""Computes a ledger's new metadata for an ensemble change (R6) or for closing it (R14).

These are pure functions. The caller does the compare-and-set.
"""

from collections.abc import Mapping
from dataclasses import replace

from ledger.invariant import invariant
from magnetar.ids import BookieId, EntryId
from metadata.ledgers import Fragment, LedgerMetadata, LedgerState


def with_replacements(
    metadata: LedgerMetadata,
    last_add_confirmed: EntryId,
    replacements: Mapping[int, BookieId],
    *,
    old_lacks_copies: bool,
    new_lacks_copies: bool,
) -> LedgerMetadata:
    """Return the metadata after an ensemble change that takes effect at entry LAC + 1.

    The new ensemble normally starts a new fragment. If the last fragment has no confirmed entries,
    the new fragment takes its place.
    """
    last = metadata.fragments[-1]
    first_entry = EntryId(last_add_confirmed + 1)
    invariant(
        first_entry >= last.first_entry,
        "R6",
        f"the new fragment would start at entry {first_entry}, before the last one at"
        f" {last.first_entry}",
    )
    ensemble = tuple(replacements.get(slot, bookie) for slot, bookie in enumerate(last.ensemble))
    invariant(
        len(set(ensemble)) == len(ensemble),
        "I14",
        f"the ensemble contains a bookie twice: {ensemble}",
    )
    fragment = Fragment(first_entry, ensemble, new_lacks_copies)
    kept = metadata.fragments[:-1]
    if first_entry > last.first_entry:
        kept = (*kept, replace(last, under_replicated=last.under_replicated or old_lacks_copies))
    return replace(metadata, fragments=(*kept, fragment))


def without_replacements(
    metadata: LedgerMetadata, first_entry: EntryId, replaced: Mapping[BookieId, BookieId]
) -> LedgerMetadata:
    """Return the metadata with some ensemble changes undone.

    `replaced` maps each replacement bookie to the original bookie. The original bookies are put
    back in the fragments that start at or after `first_entry`. The changed fragments are marked as
    under-replicated.
    """
    return replace(
        metadata,
        fragments=tuple(
            Fragment(
                one.first_entry, tuple(replaced.get(name, name) for name in one.ensemble), True
            )
            if one.first_entry >= first_entry and replaced.keys() & one.ensemble
            else one
            for one in metadata.fragments
        ),
    )


def marked_under_replicated(metadata: LedgerMetadata) -> LedgerMetadata:
    """Return the metadata with the last fragment marked as under-replicated."""
    marked = replace(metadata.fragments[-1], under_replicated=True)
    return replace(metadata, fragments=(*metadata.fragments[:-1], marked))


def closed(
    metadata: LedgerMetadata, last_entry: EntryId, length_bytes: int, *, lacks_copies: bool
) -> LedgerMetadata:
    """Return the metadata with the ledger closed. Its last entry can then never change (R14)."""
    invariant(metadata.state is not LedgerState.CLOSED, "R14", "the ledger is already closed")
    last = metadata.fragments[-1]
    invariant(
        last_entry >= last.first_entry - 1,
        "R14",
        f"cannot close the ledger at entry {last_entry}: its last fragment starts at"
        f" {last.first_entry}",
    )
    if lacks_copies and last_entry >= last.first_entry:
        metadata = marked_under_replicated(metadata)
    return replace(
        metadata, state=LedgerState.CLOSED, last_entry=last_entry, length_bytes=length_bytes
    )
