"""Reads an entry (a batch of messages) from which the broker's filter has removed some messages."""

from typing import override

from magnetar.entry import EntryView, indexes_of
from magnetar.entry.header import Buffer
from magnetar.errors import InvalidFrame


class PickedView(EntryView):
    """An entry from which the broker's filter has removed some messages.

    The remaining messages keep their original batch indexes, so their message ids stay valid.
    """

    __slots__ = ("_places", "indexes")
    picked = True

    def __init__(self, buffer: Buffer, picked: bytes) -> None:
        super().__init__(buffer)
        self.indexes = indexes_of(int.from_bytes(picked, "little"))
        """The original batch indexes of the remaining messages, ascending."""
        if len(self.indexes) != self.header.count:
            raise InvalidFrame(
                f"invalid filtered entry: it has {self.header.count} messages but"
                f" {len(self.indexes)} batch indexes"
            )
        self._places = {index: place for place, index in enumerate(self.indexes)}

    @override
    def payload(self, index: int) -> bytes:
        return super().payload(self._places[index])

    @override
    def sequence_id(self, index: int) -> int:
        return super().sequence_id(self._places[index])

    @override
    def checksum(self, index: int) -> int | None:
        return super().checksum(self._places[index])

    @override
    def properties(self, index: int) -> dict[str, str]:
        return super().properties(self._places[index])

    @override
    def _place(self, index: int) -> int:
        return self._places[index]

    @override
    def _number_or_zero(self, flag: int, index: int) -> int:
        return super()._number_or_zero(flag, self._places[index])

    @override
    def _text(self, flag: int, index: int) -> str | None:
        return super()._text(flag, self._places[index])
