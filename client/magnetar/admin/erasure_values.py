"""The results of erasing deleted data."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PossibleCopy:
    """A place that an erasure does not reach, and that may have deleted messages.

    Attributes:
        kind: `"topic"`, `"backup"`, `"peer"`, `"dead-letter topic"`, `"unclaimed ledger"`,
            `"orphaned ledger"` or `"generation of objects"`.
        name: Its name or id. After 1,000 places of one kind, a last one says how many follow.
        remedy: How to remove the copies.
    """

    kind: str
    name: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Erasure:
    """A complete erasure.

    Attributes:
        bookies: The number of bookies, all of which have confirmed it.
        rewritten_files: The number of their files that were replaced or deleted.
        copied_bytes: The size of the live entries that were copied out of those files.
        deleted_objects: The number of offloaded objects that were deleted.
        copies: The places that may still have copies.
    """

    bookies: int
    rewritten_files: int
    copied_bytes: int
    deleted_objects: int
    copies: tuple[PossibleCopy, ...] = ()


@dataclass(frozen=True, slots=True)
class ErasureStatus:
    """The state of an erasure at the broker that runs it.

    Attributes:
        erasure_id: The id by which that broker knows it.
        result: Its result, or None unless it is complete.
        failure: Why it has ended without a result, or empty.
    """

    erasure_id: str
    result: Erasure | None = None
    failure: str = ""
