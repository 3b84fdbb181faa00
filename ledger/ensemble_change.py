"""Computes the next metadata of a ledger when bookies of its last fragment change (R6) or it ends
(R14). These are pure functions; the caller does the compare-and-set."""

from __future__ import annotations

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
    """Replace bookies of the last ensemble from LAC + 1 on. A last fragment without entries is
    replaced, otherwise a new one is added."""
    last = metadata.fragments[-1]
    first_entry = EntryId(last_add_confirmed + 1)
    invariant(
        first_entry >= last.first_entry,
        "R6",
        f"a fragment from {first_entry} would start before {last.first_entry}",
    )
    ensemble = tuple(replacements.get(slot, bookie) for slot, bookie in enumerate(last.ensemble))
    invariant(
        len(set(ensemble)) == len(ensemble), "I14", f"a bookie twice in the ensemble {ensemble}"
    )
    fragment = Fragment(first_entry, ensemble, new_lacks_copies)
    kept = metadata.fragments[:-1]
    if first_entry > last.first_entry:
        kept = (*kept, replace(last, under_replicated=last.under_replicated or old_lacks_copies))
    return replace(metadata, fragments=(*kept, fragment))


def without_replacements(
    metadata: LedgerMetadata, first_entry: EntryId, replaced: Mapping[BookieId, BookieId]
) -> LedgerMetadata:
    """Name the `replaced` bookies again in the fragments from `first_entry` on, and record that
    those fragments lack copies."""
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
    """Record that copies of the last fragment are missing."""
    marked = replace(metadata.fragments[-1], under_replicated=True)
    return replace(metadata, fragments=(*metadata.fragments[:-1], marked))


def closed(
    metadata: LedgerMetadata, last_entry: EntryId, length_bytes: int, *, lacks_copies: bool
) -> LedgerMetadata:
    """R14: the ledger ends at `last_entry`. The end of a closed ledger never changes."""
    invariant(
        metadata.state is not LedgerState.CLOSED, "R14", "a closed ledger is not closed again"
    )
    last = metadata.fragments[-1]
    invariant(
        last_entry >= last.first_entry - 1,
        "R14",
        f"an end at {last_entry} cuts the fragments before {last.first_entry}",
    )
    if lacks_copies and last_entry >= last.first_entry:
        metadata = marked_under_replicated(metadata)
    return replace(
        metadata, state=LedgerState.CLOSED, last_entry=last_entry, length_bytes=length_bytes
    )
