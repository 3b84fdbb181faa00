"""The state that a bookie stores for each ledger, and for itself.

A ledger's `fenced` and `deleted` flags are permanent: merging two states never clears them. Log
replay can therefore merge a ledger's state records in any order.
"""

import struct
from dataclasses import dataclass, replace
from typing import Final

from bookie.record import FileId, LogPosition
from magnetar.errors import InvalidFrame
from magnetar.ids import LedgerId
from magnetar.runtime.network import Buffer

_LEDGER = struct.Struct(">BBIIQ")
_NODE = struct.Struct(">BIIqq")
_PLACE = struct.Struct(">QQ")
_FORMAT: Final = 1
_FORMAT_WITH_GROUPS: Final = 2
_FENCED: Final = 1
_DELETED: Final = 2

NO_LEDGERS: Final = LedgerId(-1)
ALL_LEDGERS: Final = LedgerId(2**63 - 1)


@dataclass(frozen=True, slots=True)
class LedgerState:
    """The stored state of one ledger on this bookie.

    `version` counts the changes of this state. The bookie numbers its data losses, and
    `limbo_cleared` is the number of the latest loss that no longer affects this ledger. That is the
    case once the ledger is repaired or an operator accepts the loss.
    """

    fenced: bool = False
    deleted: bool = False
    limbo_cleared: int = 0
    version: int = 0
    changed_ms: int = 0

    def merged(self, other: LedgerState) -> LedgerState:
        """Return the combination of both states. Their order does not matter."""
        newer = self if self.version >= other.version else other
        return replace(
            newer,
            fenced=self.fenced or other.fenced,
            deleted=self.deleted or other.deleted,
            limbo_cleared=max(self.limbo_cleared, other.limbo_cleared),
        )

    def encode(self) -> bytes:
        """Return the bytes that are stored in the log and in the index."""
        flags = (_FENCED if self.fenced else 0) | (_DELETED if self.deleted else 0)
        return _LEDGER.pack(_FORMAT, flags, self.version, self.limbo_cleared, self.changed_ms)

    @classmethod
    def decode(cls, data: Buffer) -> LedgerState:
        """Parse a stored ledger state. Raises InvalidFrame."""
        if len(data) != _LEDGER.size or data[0] != _FORMAT:
            raise InvalidFrame("invalid ledger state: wrong length or unsupported format")
        _, flags, version, cleared, changed_ms = _LEDGER.unpack(data)
        return cls(bool(flags & _FENCED), bool(flags & _DELETED), cleared, version, changed_ms)


@dataclass(frozen=True, slots=True)
class NodeState:
    """The stored state of the bookie itself, which records whether the bookie has lost data.

    After a data loss the bookie is in limbo: it cannot tell whether a missing entry was lost or
    never arrived. Limbo affects the ledger ids up to `limbo_ceiling`.

    The bookie may also have forgotten which ledgers were fenced. It therefore treats all ledger ids
    up to `fence_ceiling` as fenced, even after the limbo has ended.
    """

    limbo_epoch: int = 0
    limbo_ceiling: LedgerId = NO_LEDGERS
    fence_ceiling: LedgerId = NO_LEDGERS
    version: int = 0
    known_damage: tuple[LogPosition, ...] = ()
    """The damaged log positions that were already handled as a data loss.

    If an index rebuild finds them again, they do not count as a new loss.
    """
    has_groups: bool = False
    """Whether the log may have groups of entries. This is permanent.

    The state then has a format with which an older release refuses to start (R22).
    """

    @property
    def in_limbo(self) -> bool:
        """Whether data was lost, and the loss is neither repaired nor accepted."""
        return self.limbo_ceiling != NO_LEDGERS

    def merged(self, other: NodeState) -> NodeState:
        """Return the newer of the two states."""
        newer = self if self.version >= other.version else other
        return replace(newer, has_groups=self.has_groups or other.has_groups)

    def entered_limbo(self, damage: tuple[LogPosition, ...] = ()) -> NodeState:
        """Return a copy that records a new data loss, which may affect any ledger."""
        known = tuple(sorted({*self.known_damage, *damage}))
        return NodeState(
            self.limbo_epoch + 1, ALL_LEDGERS, ALL_LEDGERS, self.version + 1, known, self.has_groups
        )

    def bounded(self, highest: LedgerId) -> NodeState:
        """Return a copy in which the data loss affects only ledger ids up to `highest`."""
        return replace(
            self,
            limbo_ceiling=min(self.limbo_ceiling, highest),
            fence_ceiling=min(self.fence_ceiling, highest),
            version=self.version + 1,
        )

    def accepted(self) -> NodeState:
        """Return a copy in which the data loss is resolved, by repair or by an operator."""
        return replace(self, limbo_ceiling=NO_LEDGERS, version=self.version + 1)

    def encode(self) -> bytes:
        """Return the bytes that are stored in the log and in the index."""
        format_ = _FORMAT_WITH_GROUPS if self.has_groups else _FORMAT
        return _NODE.pack(
            format_, self.version, self.limbo_epoch, self.limbo_ceiling, self.fence_ceiling
        ) + b"".join(_PLACE.pack(*place) for place in self.known_damage)

    @classmethod
    def decode(cls, data: Buffer) -> NodeState:
        """Parse a stored bookie state. Raises InvalidFrame."""
        rest = len(data) - _NODE.size
        if rest < 0 or rest % _PLACE.size or data[0] not in (_FORMAT, _FORMAT_WITH_GROUPS):
            raise InvalidFrame("invalid bookie state: wrong length or unsupported format")
        _, version, epoch, limbo, fence = _NODE.unpack_from(data)
        places = _PLACE.iter_unpack(data[_NODE.size :])
        known = tuple(LogPosition(FileId(file_id), offset) for file_id, offset in places)
        return cls(epoch, LedgerId(limbo), LedgerId(fence), version, known, data[0] != _FORMAT)
