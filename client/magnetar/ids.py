"""Distinct types for identifiers, so that the type checker catches mix-ups."""

from typing import Final, NewType

LedgerId = NewType("LedgerId", int)
"""Unique 64-bit number of a ledger, never reused."""

EntryId = NewType("EntryId", int)
"""Position of an entry within its ledger, from 0; -1 stands for "before the first"."""

BookieId = NewType("BookieId", str)
"""Stable name of a storage node, which survives restarts and address changes."""

BrokerId = NewType("BrokerId", str)
"""Stable name of a broker, which survives restarts."""

NO_ENTRY_ID: Final = EntryId(-1)
