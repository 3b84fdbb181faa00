"""Decides which objects a cluster may delete, and which may be newer than its metadata (O6, O8).

A generation is the time between two restores. It is named by the first ledger id after the
restore, in hexadecimal, so the first one is "0" and later ones have higher numbers.
"""

import re
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from ledger.offload.store import Upload
from metadata.offloads import ObjectStoreRecord, ObjectStoreRepository
from metadata.restorations import Restorations, RestorationsRecord
from metadata.store import MetadataStore

FIRST: Final = "0"
_NAME: Final = re.compile(r"[0-9a-f]+")


def is_generation(text: str) -> bool:
    """Return whether the text has the form of a generation's name."""
    return _NAME.fullmatch(text) is not None


@dataclass(frozen=True)
class Generations:
    """What the metadata says about the generations in the cluster's folder of objects."""

    restorations: RestorationsRecord
    record: ObjectStoreRecord | None

    @classmethod
    async def read(cls, metadata: MetadataStore) -> Generations:
        record = await ObjectStoreRepository(metadata).read()
        return cls(await Restorations(metadata).read(), record)

    @cached_property
    def own(self) -> str:
        return f"{self.restorations.end:x}"

    @cached_property
    def ancestors(self) -> frozenset[str]:
        """The earlier generations that this cluster's metadata comes from."""
        ends = (f"{one.end:x}" for one in self.restorations.restorations)
        return frozenset({FIRST, *ends} - {self.own})

    @cached_property
    def owned(self) -> frozenset[str]:
        """The generations whose objects this cluster deletes.

        A restore does not inherit a takeover, because the cluster that took over may still run.
        """
        record = self.record
        taken = record.taken if record and record.taken_by == self.own else ()
        return frozenset({self.own, *taken})

    def is_undecided(self, generation: str) -> bool:
        """Return whether this is an older generation that was not taken over."""
        if generation in self.owned or not is_generation(generation):
            return False
        return int(generation, 16) < self.restorations.end

    def may_be_unclaimed(self, upload: Upload) -> bool:
        """Return whether the object's ledger may be one that this cluster's metadata never had.

        The objects of a newer copy, and of an original that continued, are not this cluster's
        concern until it takes them over.
        """
        generation, ledger_id = upload.generation, upload.ledger_id
        if generation == self.own:
            return self.record is None or ledger_id >= self.record.known_below
        if generation not in self.owned:
            return self.is_undecided(generation) and self.restorations.may_lack(ledger_id)
        if self.restorations.may_lack(ledger_id):
            return True
        began = int(generation, 16)
        if generation not in self.ancestors and ledger_id >= began:
            return True
        return any(began < one.end <= ledger_id for one in self.restorations.restorations)
